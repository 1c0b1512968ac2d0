"""The events that a `Launcher` reports about steps, and the states in which it finds them after a restart."""

import msgspec

from flurm.node.stepd.jobacct_gather import UsageSample
from flurm.slurm.launch.spec import StepKey

PROLOG_STAGE = "prolog"


class MeasuredUsage(msgspec.Struct, frozen=True, kw_only=True):
    """A finished step's usage: the CPU time of all its processes and the peak RSS of the largest."""

    user_s: float = 0.0
    system_s: float = 0.0
    max_rss_kib: int = 0
    tasks: tuple[tuple[int, UsageSample], ...] = ()
    """The usage of each task, as (task ID, usage)."""
    started_s: float = 0.0
    ended_s: float = 0.0
    gpu_tres: tuple[int, ...] = ()
    """The IDs of gres/gpumem and gres/gpuutil, if the step's GPU usage is measured."""
    gpu_tasks: tuple[tuple[int, ...], ...] = ()
    """(task ID, peak GPU memory in bytes, mean GPU utilization in percent) for each measured task."""


class DiskShortage(msgspec.Struct, frozen=True):
    """A disk that had no room for a job's directory and inputs, or without `needed_bytes`, that a job has filled."""

    path: str
    free_bytes: int
    needed_bytes: int = 0


class TaskEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event for srun: tasks on this node started, failed to start (`rc`) or exited (`wait_status`).

    `number` is the sequence number within the step. `is_last` means that no task is left on this node.
    """

    key: StepKey
    number: int
    ids: tuple[int, ...]
    pids: tuple[int, ...] = ()
    rc: int = 0
    wait_status: int | None = None
    is_last: bool = False


class StepAbortRequested(msgspec.Struct, frozen=True):
    """A request to terminate a whole srun step, because a task aborted or the step lost something it needs."""

    key: StepKey


class StepOverdue(msgspec.Struct, frozen=True):
    """A stepd's request to ask the controller whether the job's time limit has really passed."""

    key: StepKey
    run: int
    query: int


class StepOpenedOutput(msgspec.Struct, frozen=True):
    """The event that a batch script opened its output files, which had these sizes."""

    key: StepKey
    run: int
    stdout_bytes: int
    stderr_bytes: int


class StepSyncing(msgspec.Struct, frozen=True):
    """The event that a batch script has exited, and its files take a while to reach the disk."""

    key: StepKey
    run: int


class StepStarted(msgspec.Struct, frozen=True):
    """The event that a step is running. `pid` is the process of its script."""

    key: StepKey
    pid: int


class StepEnded(msgspec.Struct, frozen=True):
    """The event that a step has ended and has been cleaned up.

    `wait_status` is in waitpid format, as in the job_rc of REQUEST_COMPLETE_BATCH_SCRIPT. `slurm_rc` is 0 or an error
    of the node itself. `lost` means that the stepd died before it learned the real status, `unkillable` that some
    processes could not be killed in time, and `interrupted` that a node shutdown may have ended the step.
    """

    key: StepKey
    wait_status: int
    usage: MeasuredUsage
    slurm_rc: int = 0
    lost: bool = False
    unkillable: bool = False
    interrupted: bool = False
    cause: str | None = None
    """Why the stepd itself ended the step, if it did: "stall" or "timeout"."""
    full_disk: DiskShortage | None = None


class StepFailedToStart(msgspec.Struct, frozen=True):
    """The event that a step was never executed. `stage` and `error` describe the failure.

    `wait_status` is the status to report, in waitpid format. `slurm_rc` is 0 or an error of the node itself.
    """

    key: StepKey
    stage: str
    error: str
    wait_status: int
    slurm_rc: int = 0
    full_disk: DiskShortage | None = None


class WaitingStep(msgspec.Struct, frozen=True):
    """A step found in the spool after a flurmd restart whose prolog is not known to have finished.

    `prolog` is the prolog's environment.
    """

    key: StepKey
    prolog: dict[str, str]


class RunningStep(msgspec.Struct, frozen=True):
    """A step recovered from the spool that is still running."""

    key: StepKey
    stepd_pid: int
    script_pid: int


class FinishedStep(msgspec.Struct, frozen=True):
    """A step recovered from the spool that has ended, with its result and its task events for srun."""

    key: StepKey
    event: StepEnded | StepFailedToStart
    task_events: tuple[TaskEvent, ...] = ()


StepEvent = (
    StepStarted
    | TaskEvent
    | StepAbortRequested
    | StepOverdue
    | StepOpenedOutput
    | StepSyncing
    | StepEnded
    | StepFailedToStart
)
