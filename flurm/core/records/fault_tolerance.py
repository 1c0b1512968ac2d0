"""Records for job fault tolerance: the options that a job requests, and the history of its runs."""

import enum

from flurm.core.records.record import Record
from flurm.core.records.storage import FullDisk


class RunCause(enum.StrEnum):
    """Why a run of a job ended. `--retry-on` accepts the values of the first five members."""

    EXIT = "exit"
    """The script exited with a nonzero code or was killed by a signal."""
    NODE_FAILURE = "node-failure"
    TIMEOUT = "timeout"
    OUT_OF_MEMORY = "oom"
    STALL = "stall"
    LAUNCH_FAILURE = "launch-failure"
    PREEMPTED = "preempted"
    REQUEUED = "requeued"
    CANCELLED = "cancelled"
    COMPLETED = "completed"
    IDLE_GPUS = "idle-gpus"
    """All of the job's GPUs stayed idle for `idle_gpu_timeout`."""
    GPU_MEMORY = "gpu-memory"
    """The job exceeded its part of a shared GPU's memory."""
    PAUSED = "paused"
    """`flurm pause` or `flurm drain --move` stopped it."""

    @property
    def is_failure(self) -> bool:
        """Whether the run neither succeeded nor was ended on purpose."""
        return self is not RunCause.COMPLETED and not self.is_interruption

    @property
    def is_interruption(self) -> bool:
        """Whether a user or the scheduler ended the run on purpose."""
        return self in (RunCause.PREEMPTED, RunCause.REQUEUED, RunCause.CANCELLED, RunCause.PAUSED)


class FaultTolerance(Record, frozen=True):
    """The fault tolerance options of a job, or a partition's defaults for them. None means that one was not given."""

    retries: int | None = None
    retry_on: tuple[str, ...] | None = None
    """The failures to retry: `RunCause` values and decimal exit codes."""
    retry_delay_s: int | None = None
    """The delay before the first retry. Later retries back off from it."""
    fence: bool | None = None
    stall_timeout_s: int | None = None
    """0 turns stall detection off."""
    heartbeat_file: str | None = None
    """The filename pattern of the file that stall detection watches instead of the job's output."""
    max_failures: int | None = None
    """The number of failed array tasks at which the remaining tasks are cancelled. 0 means no limit."""


NO_FAULT_TOLERANCE = FaultTolerance()


class RunLease(Record, frozen=True):
    """A fenced run for which nodes may hold a lease (`flurm.core.fencing`)."""

    id: str
    job_id: int
    duration_s: int
    """The setting at the start of the run, so that a later change cannot shorten the wait for the lease's expiry."""
    nodes: tuple[str, ...]
    """The nodes on which the run started, including any that it has lost or that were deleted."""
    frozen_s: int = 0
    """The frozen time by which the run's limits have been extended."""
    is_revoked: bool = False
    """Whether the nodes must kill the run without waiting for KillWait."""


class IdleGpus(Record, frozen=True):
    """The evidence that all GPUs of a job were idle in every sample from `since_s` to `until_s`."""

    since_s: int
    until_s: int
    gpus: int
    samples: int
    """The number of samples of the GPU that has the fewest."""
    memory_mib: int
    """The memory in use on all of the GPUs in the last sample."""
    deadline_s: int
    """The time at which the job is ended if they stay idle."""

    def __str__(self) -> str:
        """Describe the measurements in a clause about the job."""
        subject = "its GPU was" if self.gpus == 1 else f"its {self.gpus} GPUs were"
        return (
            f"{subject} at 0% utilization in all {self.samples} samples over "
            f"{_format_span(self.until_s - self.since_s)}, with {self.memory_mib:,} MiB of GPU memory in use"
        )

    def warning(self, now_s: int) -> str:
        """Return the warning for the job's owner."""
        left = _format_span(max(0, self.deadline_s - now_s))
        return f"This job will be ended in {left} unless it uses a GPU (idle_gpu_timeout): {self}"


def _format_span(seconds: int) -> str:
    return f"{seconds} s" if seconds < 120 else f"{round(seconds / 60)} min"


class JobRun(Record, frozen=True):
    """A run of a job that has ended."""

    number: int
    """The job's restart count during the run."""
    cause: RunCause
    start_s: int
    end_s: int
    nodes: tuple[str, ...]
    exit_status: int = 0
    failed_nodes: tuple[str, ...] = ()
    """The nodes whose failure ended the run."""
    peak_memory_bytes: int = 0
    """The largest MaxRSS that any step of the run reported, or 0 if it is unknown."""
    stdout_end: int | None = None
    stderr_end: int | None = None
    """The sizes of the output files when the next run opened them, which is where this run's output ends.

    The next run reports them, so they are known even if this run's node died. A run's output starts at the end of the
    run before it. They are 0 if the next run truncated the files. They are None if no later run has reported them or
    each run has its own files; the output then extends to the end of the file.
    """
    idle_gpus: IdleGpus | None = None
    """The evidence, if the cause is IDLE_GPUS."""
    full_disk: FullDisk | None = None
    overdrawn_by: int = 0
    """The job that exceeded its part of this job's GPU when the run failed. The cause is then REQUEUED."""

    @property
    def found_no_room(self) -> bool:
        """Whether a node has returned the job to the queue for lack of disk space."""
        return self.full_disk is not None and self.cause is RunCause.LAUNCH_FAILURE
