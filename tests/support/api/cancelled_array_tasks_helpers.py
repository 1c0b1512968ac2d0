"""A fake controller for array tasks that are cancelled while pending."""

from flurm.api.handle import submit_description
from flurm.bridge.context import Context
from flurm.config import Config
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.constants import MessageType, ShowFlag
from protocol.versions import Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.core.world import World


class FakeController:
    """A controller with a four-task array whose first task is running.

    With `is_slurm`, it ignores FLURM's additional show flags.
    """

    def __init__(self, *, is_slurm):
        self.world, self.is_slurm, self.config, self.cluster = World(), is_slurm, Config(), "here"
        self.id = self.world.submit(array="0-3%1")
        self.world.schedule()
        self.history, self.purged_tasks = [], set()

    def fetch(self, _, kind, request):
        if kind == MessageType.REQUEST_SUBMIT_BATCH_JOB:
            return wire.SubmitResponse(job_id=self.id)
        if self.is_slurm:
            request.show_flags &= ShowFlag.ALL
        kind, body = dispatch_request(kind, request, Context(self.world.cluster, Version.V22_05, 0, 0, 1, self.config))
        jobs = decode_body(kind, body, Version.V22_05).jobs
        return wire.JobInfoResponse(jobs=[job for job in jobs if job.array_task_id not in self.purged_tasks])

    def submit(self):
        """Return an API handle for the array, as if it had just been submitted."""
        return submit_description(wire.JobDescription(array_inx="0-3%1"), self)

    def finish(self):
        """Run all remaining tasks to successful completion."""
        while self.world.cluster.active:
            self.world.end(min(self.world.cluster.active), 0)
            self.world.schedule()
