"""Fake controllers that record requests, and helpers that run client commands against them."""

from types import SimpleNamespace

from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.sbatch import command as sbatch
from flurm.client.scontrol import command as scontrol
from flurm.config.records import Config
from protocol.auth import MungeKey, Signer
from protocol.constants import NO_VAL, JobState, MessageType
from protocol.messages import (
    JobDescription,
    JobInfo,
    JobInfoResponse,
    ReturnCode,
    SubmitResponse,
)
from protocol.schema import Record


class RecordingController(ControllerClient):
    """A fake controller that accepts and records every request, or raises `refusal` if that is set."""

    def __init__(self, refusal: RpcError | None = None) -> None:
        super().__init__([("localhost", 1)], Signer(MungeKey(bytes(32)), 0, 0))
        self.requests: list[Record | None] = []
        self.refusal = refusal

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version=None,
    ) -> Record:
        """Record the request and return a success response."""
        if self.refusal is not None:
            raise self.refusal
        self.requests.append(record)
        return SubmitResponse(job_id=7) if isinstance(record, JobDescription) else ReturnCode()


JOBS = [
    JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xFC", job_state=JobState.PENDING),
    JobInfo(job_id=8, array_job_id=7, array_task_id=1, job_state=JobState.RUNNING),
]


class ArrayJobController(RecordingController):
    """A fake controller that lists one job array with a running task and several pending ones."""

    def fetch(self, expected, msg_type, record=None, version=0):
        self.requests.append(record)
        return JobInfoResponse(jobs=JOBS) if expected is JobInfoResponse else expected()


def run_sbatch(*args):
    """Run sbatch against a fake controller and return the submitted job description."""
    controller = RecordingController()
    assert sbatch.run(["-Q", *args], lambda: controller) == 0
    return controller.requests[0]


def sent_by_scontrol(line):
    """Run an scontrol command line against a fake controller and return the first request."""
    sent = []
    controller = SimpleNamespace(config=Config(), request=lambda msg_type, record: sent.append(record))
    assert scontrol.run(line.split(), lambda: controller) == 0
    return sent[0]
