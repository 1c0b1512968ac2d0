"""The encodings of a job's run history, for which Slurm's messages have no fields.

The controller's reply to `protocol.extensions.GetJobRuns` is JSON. Accounting has a record for each run, and keeps what
that lacks in its SystemComment.
"""

import json

import msgspec

from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import IdleGpus, JobRun, RunCause
from flurm.core.records.storage import FullDisk

_COMMENT_PREFIX = "flurm-run:"
CAUSE_BY_STATE: dict[int, RunCause] = {
    JobState.COMPLETED: RunCause.COMPLETED,
    JobState.CANCELLED: RunCause.CANCELLED,
    JobState.FAILED: RunCause.EXIT,
    JobState.TIMEOUT: RunCause.TIMEOUT,
    JobState.DEADLINE: RunCause.TIMEOUT,
    JobState.NODE_FAIL: RunCause.NODE_FAILURE,
    JobState.BOOT_FAIL: RunCause.LAUNCH_FAILURE,
    JobState.PREEMPTED: RunCause.PREEMPTED,
    JobState.OUT_OF_MEMORY: RunCause.OUT_OF_MEMORY,
}
"""The cause of a run for which only the job's final state is known."""


class JobRuns(msgspec.Struct, kw_only=True):
    """The ended runs of a job or array task, with the limits and paths that explain them. 0 means unknown or none."""

    job_id: int
    array_job_id: int = 0
    task_id: int | None = None
    user_id: int
    group_id: int
    name: str = ""
    submit_s: int = 0
    runs: tuple[JobRun, ...]
    running_on: str | None = None
    """The first node of the run that is in progress."""
    is_batch: bool = True
    work_dir: str | None = None
    std_out: str | None = None
    std_err: str | None = None
    output_start: tuple[int, int] | None = None
    """The sizes of stdout and stderr when the first run opened them, if it appended and its node reported them."""
    awaits_output_start: bool = False
    """Whether that report is still to come."""
    memory_per_node_mib: int = 0
    time_limit_min: int = 0
    retries: int = 0
    stall_timeout_s: int = 0
    gpu_usage: dict[int, tuple[int, int]] = {}
    """The mean utilization in percent and the peak memory in MiB, by run number. Only accounting knows them."""
    overdrawn_by: dict[int, int] = {}
    """Only from a controller of 0.5.0, which sends `JobRun.overdrawn_by` here, by run number."""
    paused_runs: tuple[int, ...] = ()
    """Only from a controller of 0.5.0: the numbers of the PAUSED runs, whose cause it sends as REQUEUED."""

    @property
    def display_id(self) -> str:
        """The job ID as squeue shows it."""
        return str(self.job_id) if self.task_id is None else f"{self.array_job_id}_{self.task_id}"

    def first_start(self, stream: str) -> int | None:
        """Return the offset at which the first run's "stdout" or "stderr" begins, if that is recorded."""
        if self.output_start is None:
            return None
        stdout_start, stderr_start = self.output_start
        return stderr_start if stream == "stderr" else stdout_start


class RunComment(msgspec.Struct, omit_defaults=True):
    """The facts about a run that its accounting record has no columns for."""

    cause: RunCause
    retries: int = 0
    stall_timeout_s: int = 0
    output_ends: dict[int, tuple[int | None, int | None]] = {}
    """The `stdout_end` and `stderr_end` of earlier runs, by run number. They were unknown when those runs ended."""
    idle_gpus: IdleGpus | None = None
    output_start: tuple[int, int] | None = None
    full_disk: FullDisk | None = None
    overdrawn_by: int = 0


def encode_reply_item(job: JobRuns) -> str:
    """Return one element of the controller's JSON reply."""
    return json.dumps(msgspec.to_builtins(job))


def decode_reply(text: str) -> list[JobRuns]:
    """Parse the controller's reply, a JSON array of the results of `encode_reply_item`."""
    jobs = msgspec.convert(json.loads(text), list[JobRuns], str_keys=True)
    for job in jobs:
        if neighbors := job.overdrawn_by:
            job.runs = tuple(run.with_(overdrawn_by=neighbors.get(run.number, 0)) for run in job.runs)
            job.overdrawn_by = {}
        if paused := job.paused_runs:
            job.runs = tuple(run.with_(cause=RunCause.PAUSED) if run.number in paused else run for run in job.runs)
            job.paused_runs = ()
    return jobs


def encode_comment(comment: RunComment) -> str:
    """Return the SystemComment of a run."""
    return _COMMENT_PREFIX + msgspec.json.encode(comment).decode()


def decode_comment(text: str | None) -> RunComment | None:
    """Parse a SystemComment, or return None if it is not FLURM's."""
    if not text or not text.startswith(_COMMENT_PREFIX):
        return None
    try:
        return msgspec.json.decode(text.removeprefix(_COMMENT_PREFIX), type=RunComment)
    except msgspec.DecodeError, UnicodeError:  # An operator can change the comment.
        return None
