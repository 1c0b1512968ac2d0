"""The side effects and replies that result from applying a command.

An effect is a prompt to act now. The outstanding work is also recorded in the state (`Job.launch`, `Job.completing`,
`Cluster.programs`), so it is resumed if the responsible process dies first. Receivers ignore duplicates.
"""

import enum

import msgspec

from flurm.core.records.enums import Refusal
from flurm.core.records.record import Record
from flurm.core.records.steps import Srun


class LaunchBatch(msgspec.Struct, frozen=True):
    """Send the job's script to its batch host."""

    job_id: int


class TerminateJob(msgspec.Struct, frozen=True):
    """Kill the job's remaining processes on these nodes, which then report completion."""

    job_id: int
    nodes: tuple[str, ...]


class SignalJob(msgspec.Struct, frozen=True):
    """Send a signal to the job's processes."""

    job_id: int
    nodes: tuple[str, ...]
    signal: int
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    step_id: int | None = None
    """If set, signal only this step."""


class SyncSuspendState(msgspec.Struct, frozen=True):
    """Suspend or resume a job on these nodes to match its current state."""

    job_id: int
    nodes: tuple[str, ...]


class LaunchStep(msgspec.Struct, frozen=True):
    """Launch the tasks of a step that has no srun on these nodes."""

    job_id: int
    step_id: int
    nodes: tuple[str, ...]


class ExpireStep(msgspec.Struct, frozen=True):
    """Terminate a step that has reached its time limit on these nodes."""

    job_id: int
    step_id: int
    nodes: tuple[str, ...]


class ForwardStepCompletion(msgspec.Struct, frozen=True):
    """Report a range of a step's nodes as complete to the parent slurmd (`flurm.core.steps.completion_tree`).

    This effect is not recovered after a failure, because slurmd stops waiting after a minute.
    """

    job_id: int
    step_id: int
    node: str
    first: int
    last: int


class SrunEvent(enum.Enum):
    """The kind of notification sent to an srun or salloc."""

    OVER = "job or step ended"
    TIME_UP = "time limit reached"
    NODE_LOST = "node failed"
    DRAINED = "no steps left"
    MESSAGE = "message for the user"


class NotifySruns(msgspec.Struct, frozen=True):
    """Notify sruns of an event: a waiting srun retries, and one whose step was cancelled exits.

    A lost notification is harmless, because srun eventually finds out by itself.
    """

    job_id: int
    sruns: tuple[tuple[Srun, int | None], ...]
    """(srun, step id) pairs. The id is None if the step has not been created yet."""
    event: SrunEvent = SrunEvent.OVER
    text: str = ""


class NotifyJob(msgspec.Struct, frozen=True):
    """Print a message in a job's output or through its salloc or srun. Not recorded in the state."""

    job_id: int
    text: str


class JobEnded(msgspec.Struct, frozen=True):
    """A job has reached its final state (metrics, mail, accounting)."""

    job_id: int
    state: str


class ScheduleSoon(msgspec.Struct, frozen=True):
    """Request a scheduling cycle, because a change may allow a job to start."""


class PingNodes(msgspec.Struct, frozen=True):
    """Ask these nodes to register."""

    nodes: tuple[str, ...]


class ProbeJobNodes(msgspec.Struct, frozen=True):
    """Ping the nodes of a job whose script failed, and propose `NodesProbed`."""

    job_id: int


class SendTimeLimit(msgspec.Struct, frozen=True):
    """Send a job's changed time limit to the nodes that enforce it."""

    job_id: int


class PromptRenewal(msgspec.Struct, frozen=True):
    """Ask these nodes to renew the leases of their fenced runs now."""

    nodes: tuple[str, ...]


class WakeMoreSruns(msgspec.Struct, frozen=True):
    """Wake more of a job's waiting sruns after a delay, in case those already woken exited or do not fit."""

    job_id: int


class RequestRegistrationLater(msgspec.Struct, frozen=True):
    """Ask a node to register again after a delay, because it is too early to know whether it lost a job."""

    node: str
    after_s: int


class RebootNode(msgspec.Struct, frozen=True):
    """Send a reboot request to a node."""

    name: str


class ProgramsChanged(msgspec.Struct, frozen=True):
    """The queue of external programs changed: start the added ones and kill the removed ones.

    The queue is `Cluster.programs`.
    """


class SiblingsChanged(msgspec.Struct, frozen=True):
    """The federation's membership or its outgoing messages changed."""


class RuleFailed(msgspec.Struct, frozen=True):
    """A state machine rule raised an exception on a command, which must be reported as a bug."""

    command: str
    traceback: str


Effect = (
    LaunchBatch
    | TerminateJob
    | SignalJob
    | SyncSuspendState
    | LaunchStep
    | ExpireStep
    | ForwardStepCompletion
    | NotifySruns
    | WakeMoreSruns
    | NotifyJob
    | JobEnded
    | ScheduleSoon
    | PingNodes
    | ProbeJobNodes
    | SendTimeLimit
    | PromptRenewal
    | RequestRegistrationLater
    | RebootNode
    | ProgramsChanged
    | SiblingsChanged
    | RuleFailed
)


class Done(Record, frozen=True, tag=True):
    """The reply to a command that succeeded."""


class Submitted(Record, frozen=True, tag=True):
    """The reply to a successful submission, with the new job's id."""

    job_id: int
    message: str | None = None


class StepCreated(Record, frozen=True, tag=True):
    """The reply for a step that was allocated resources and may be launched."""

    job_id: int
    step_id: int


class Rejected(Record, frozen=True, tag=True):
    """The reply to a command that was refused and changed nothing."""

    code: Refusal
    text: str | None = None
    """An optional message for the user, in addition to the standard text of the error code."""


class TargetResult(Record, frozen=True):
    """The result for one job or set of array tasks. `code` is None on success."""

    target: str
    code: Refusal | None = None


class Results(Record, frozen=True, tag=True):
    """A reply with separate results for several jobs or array tasks."""

    results: tuple[TargetResult, ...]


class ReservationCreated(Record, frozen=True, tag="Reserved"):
    """The reply with the name of a new reservation."""

    name: str


class FutureNodeAssigned(Record, frozen=True, tag="NodeTaken"):
    """The reply with the name of the FUTURE node that the daemon must register as."""

    name: str


class PlanChunkApplied(Record, frozen=True, tag="Planned"):
    """The reply to one chunk of a scheduling plan, with the version that the next chunk must carry."""

    terms_version: int


class CrontabSet(Record, frozen=True, tag=True):
    """The reply to `SetCrontab`: the new job ids, or a rejection and the offending line range."""

    job_ids: tuple[int, ...] = ()
    refusal: Rejected | None = None
    lines: tuple[int, int] | None = None


Reply = (
    Done
    | Submitted
    | ReservationCreated
    | CrontabSet
    | StepCreated
    | Rejected
    | Results
    | FutureNodeAssigned
    | PlanChunkApplied
)
