"""Helpers that `unit/client/test_scancel_selection.py` shares with other test modules."""

from protocol.constants import NO_VAL, JobState
from protocol.messages import JobInfo, JobInfoResponse
from tests.support.client.sbatch_helpers import RecordingController

JOBS = [
    JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xFC", job_state=JobState.PENDING),
    JobInfo(job_id=8, array_job_id=7, array_task_id=1, job_state=JobState.RUNNING),
]


class ArrayJobController(RecordingController):
    """A fake controller that lists one job array with a running task and several pending ones."""

    def fetch(self, expected, msg_type, record=None, version=0):
        self.requests.append(record)
        return JobInfoResponse(jobs=JOBS) if expected is JobInfoResponse else expected()
