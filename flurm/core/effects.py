"""What is to be done in the world after a command, and what its sender is told.

Effects are hints to act now: everything they ask for is also in the state (`Job.launch`, `Job.completing`,
`Cluster.programs`), so that it is taken up again when the one who should have acted died before acting. Receivers treat
a second one as none.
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
    """End all that is left of the job on these nodes, and have them say so."""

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
    """Where given, to this step alone."""


class PauseJob(msgspec.Struct, frozen=True):
    """Have these nodes stop a job or let it go on, as its state says."""

    job_id: int
    nodes: tuple[str, ...]


class LaunchStep(msgspec.Struct, frozen=True):
    """Have these nodes start their tasks of a step that no srun attends."""

    job_id: int
    step_id: int
    nodes: tuple[str, ...]


class ExpireStep(msgspec.Struct, frozen=True):
    """Have a node end a step whose time is up."""

    job_id: int
    step_id: int
    nodes: tuple[str, ...]


class TellParent(msgspec.Struct, frozen=True):
    """Tell a slurmd that a step is over on these of its places, which it waits to hear (`flurm.core.jobs.step_tree`).
    Nobody takes it up again: slurmd gives up after a minute."""

    job_id: int
    step_id: int
    node: str
    first: int
    last: int


class News(enum.Enum):
    """What an srun or salloc is called about."""

    OVER = "what it runs or waits for is over"
    TIME_UP = "the same, for its time limit"
    NODE_LOST = "the node that the text names has failed"
    DRAINED = "the job has no step any more"
    MESSAGE = "somebody has a text for its user"


class CallSruns(msgspec.Struct, frozen=True):
    """Tell these sruns that there is news of their steps: one that waits asks again, one whose step was cancelled ends.
    A call that is lost does no harm, as they find out by themselves."""

    job_id: int
    sruns: tuple[tuple[Srun, int | None], ...]
    """Each with the number of its step, None where it has none yet."""
    news: News = News.OVER
    text: str = ""


class NotifyJob(msgspec.Struct, frozen=True):
    """Have a line written into a job's output, or said by its salloc or srun. Nothing of it is in the state."""

    job_id: int
    text: str


class JobEnded(msgspec.Struct, frozen=True):
    """A job has reached its final state (metrics, mail, accounting)."""

    job_id: int
    state: str


class ScheduleSoon(msgspec.Struct, frozen=True):
    """Something changed that may let a job start."""


class PingNodes(msgspec.Struct, frozen=True):
    """Ask these nodes to register."""

    nodes: tuple[str, ...]


class CallMoreSruns(msgspec.Struct, frozen=True):
    """Have further sruns of a job ask again in a moment: those who were called may have gone, or may not fit."""

    job_id: int


class AskAgain(msgspec.Struct, frozen=True):
    """Have a node register once more in a while: what it said now cannot tell yet whether it has lost a job."""

    node: str
    after_s: int


class RebootNode(msgspec.Struct, frozen=True):
    """Tell a node to reboot."""

    name: str


class ProgramsChanged(msgspec.Struct, frozen=True):
    """`Cluster.programs` is another one: run what is new in it, end what is no longer there."""


class SiblingsChanged(msgspec.Struct, frozen=True):
    """The federation has other members, or there are other letters for them."""


class RuleFailed(msgspec.Struct, frozen=True):
    """A rule raised instead of answering: a bug to be reported."""

    command: str
    traceback: str


Effect = (
    LaunchBatch
    | TerminateJob
    | SignalJob
    | PauseJob
    | LaunchStep
    | ExpireStep
    | TellParent
    | CallSruns
    | CallMoreSruns
    | NotifyJob
    | JobEnded
    | ScheduleSoon
    | PingNodes
    | AskAgain
    | RebootNode
    | ProgramsChanged
    | SiblingsChanged
    | RuleFailed
)


class Done(Record, frozen=True, tag=True):
    """The command was carried out."""


class Submitted(Record, frozen=True, tag=True):
    """The job exists under this id."""

    job_id: int
    message: str | None = None


class StepCreated(Record, frozen=True, tag=True):
    """The step has its place in the job, and may be launched there."""

    job_id: int
    step_id: int


class Rejected(Record, frozen=True, tag=True):
    """The command was turned down and changed nothing."""

    code: Refusal
    text: str | None = None
    """A sentence for the user beyond the code's own, or None."""


class Result(Record, frozen=True):
    """Outcome for one part of an array."""

    target: str
    code: Refusal | None = None


class Results(Record, frozen=True, tag=True):
    """Outcomes that differ between the tasks of an array."""

    results: tuple[Result, ...]


class Reserved(Record, frozen=True, tag=True):
    """There is a reservation of this name now."""

    name: str


class NodeTaken(Record, frozen=True, tag=True):
    """The daemon is to register as this node."""

    name: str


class Planned(Record, frozen=True, tag=True):
    """A piece of a plan was carried out; the next holds under these terms."""

    terms_version: int


class CrontabSet(Record, frozen=True, tag=True):
    """The jobs of a crontab; or why nothing has changed, and which lines are to blame."""

    job_ids: tuple[int, ...] = ()
    refusal: Rejected | None = None
    lines: tuple[int, int] | None = None


Reply = Done | Submitted | Reserved | CrontabSet | StepCreated | Rejected | Results | NodeTaken | Planned
