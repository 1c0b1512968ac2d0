"""What the node daemon's processes say to each other."""

from __future__ import annotations

import enum
import math
import socket

import msgspec

from flurm.node.spec import NO_VAL, LaunchSpec, SignalTarget, StepEnded, StepFailedToStart, StepKey, TasksTold
from flurm.node.srun_spec import SrunSpec
from protocol.schema import Record

STEPS, REGISTRAR, REPORTER, SRUNS = "flurmd_steps", "flurmd_registrar", "flurmd_reporter", "flurmd_sruns"


class StandIn(msgspec.Struct, frozen=True):
    """What the zygote is given where the answer to a launch waits for a prolog (`flurm.node.stand_in`)."""

    order: str
    connection: socket.socket
    line: socket.socket


class Launch(msgspec.Struct, frozen=True):
    """Run a batch script or the tasks of a step, once; `allocated_s` is when the controller made
    the launch. Answered with an Errno or 0; with `waits` once the job's prolog is over."""

    spec: LaunchSpec | SrunSpec
    allocated_s: int
    prolog: dict[str, str] = {}
    """The environment of the job's prolog."""
    waits: bool = False
    ends_at_once: bool = False
    """Whether its controller would hear with the script's end that nothing of the job is left."""
    until_s: float = math.inf
    """By `time.monotonic`. Afterwards nothing comes of it, and the answer is TOO_SLOW."""
    stand_in: StandIn | None = None


class PartOf(msgspec.Struct, frozen=True):
    """Which job of this user here is meant by an id, which may be that of a heterogeneous job's leader."""

    job_id: int
    uid: int


class ForPmi(msgspec.Struct, frozen=True):
    """Give the PMI server of a step what srun has for it. Answered as `Signal`."""

    job_id: int
    step_id: int
    data: bytes


class Attach(msgspec.Struct, frozen=True):
    """Have an sattach join a step. Answered with the process of each task that still runs."""

    key: StepKey
    address: tuple[str, int]
    opening: bytes


class EndStep(msgspec.Struct, frozen=True):
    """End one step of a job that goes on. Answered as `Signal`."""

    job_id: int
    step_id: int
    grace_s: float
    reason: str


class HandOver(msgspec.Struct, frozen=True):
    """Have the zygote carry an order out, with these open files. Answered with whether it has it."""

    order: str
    handles: tuple[int, ...]


class Prepare(msgspec.Struct, frozen=True):
    """Run a job's prolog before anything of it is launched, and tell the controller. Answered at once, as `Launch`."""

    job_id: int
    restart_count: int
    uid: int
    prolog: dict[str, str]
    allocated_s: int
    extern: LaunchSpec | None = None
    """The job's extern step, to begin after the prolog."""
    start_s: int = 0
    """When the job's run began; 0 where the controller does not say."""
    until_s: float = math.inf
    leader: int = 0
    """Of its heterogeneous job."""


class Terminate(msgspec.Struct, frozen=True):
    """End whatever of a job is here, then tell the controller. Answered with a `Fate`."""

    job_id: int
    grace_s: float
    reason: str = ""
    decided_s: int = 0
    epilog: dict[str, str] | None = None
    """The environment of the job's epilog, None where it is to have none."""
    started_s: int = 0
    restart_count: int = 0
    uid: int = 0
    next_run: int | None = None
    """The restart count from which on the job's runs are not meant; None where the controller does not say."""

    @property
    def end(self) -> tuple[int, ...]:
        """Names this end of the job among all that it has, being put back in the queue again and again."""
        return self.job_id, self.started_s, self.restart_count


class Fate(enum.Enum):
    """What became of a Terminate."""

    ENDING = "ending"
    GONE = "gone"


class Signal(msgspec.Struct, frozen=True):
    """Send a signal to a step, or to a job (NO_VAL): to a part of it, None for its steps without the batch script.
    Answered with whether something of that runs here."""

    job_id: int
    signum: int
    target: SignalTarget | None
    step_id: int = NO_VAL


class Suspend(msgspec.Struct, frozen=True):
    """Stop a job's processes, or let them go on. Answered as `Signal`."""

    job_id: int
    resume: bool = False


class Notify(msgspec.Struct, frozen=True):
    """Say something in a job's output. Answered as `Signal`."""

    job_id: int
    text: str


class OwnerOf(msgspec.Struct, frozen=True):
    """Whose job it is. Answered with a uid, None where nothing of the job is here."""

    job_id: int


class ListSteps(msgspec.Struct, frozen=True):
    """Answered with the keys of the steps that run or whose end nobody has acknowledged."""


class WindDown(msgspec.Struct, frozen=True):
    """The daemon is to stop: begin no further epilog. Answered with whether work is under way."""


class Disowned(msgspec.Struct, frozen=True):
    """Another machine is this node now: end these steps at once, and tell no controller, who would take that for the
    end of their jobs' next runs."""

    keys: tuple[StepKey, ...]


class Resend(msgspec.Struct, frozen=True):
    """The reporter has started and knows nothing: hand it what is not acknowledged."""


class Acknowledged(msgspec.Struct, frozen=True):
    """A controller knows how a step ended; one that has heard that there is `nothing_left` may not come again."""

    key: StepKey
    nothing_left: bool = False


class TellSrun(msgspec.Struct, frozen=True):
    """Tell the srun of a step something of its tasks. What it has been told before is left out."""

    told: TasksTold


class LastWord(msgspec.Struct, frozen=True):
    """There is nothing more to tell the srun of a step. `SrunKnows` follows once it has been told all, or is gone."""

    key: StepKey


class SrunKnows(msgspec.Struct, frozen=True):
    """The srun of a step knows all of it."""

    key: StepKey


class RetellSruns(msgspec.Struct, frozen=True):
    """The process that tells sruns has started and knows nothing: hand it everything again."""


class EpilogDelivered(msgspec.Struct, frozen=True):
    """A controller knows that nothing of a job is left here."""

    job_id: int


class Report(msgspec.Struct, frozen=True):
    """Something that a controller must learn. `name` tells reports of a job apart; those of a job keep their order."""

    job_id: int
    name: str
    msg_type: int
    record: Record
    done: object = None
    otherwise: Report | None = None
    """What to report instead where a controller refuses this."""
    is_optional: bool = False
    """Whether a refusal settles it."""


class Ended(msgspec.Struct, frozen=True):
    """How a step ended."""

    event: StepEnded | StepFailedToStart
    nothing_left: bool = False
