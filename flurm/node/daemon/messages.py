"""The messages that flurmd's actors send to each other."""

import enum
import math
import socket

import msgspec

from flurm.node.launch.srun_spec import SrunSpec
from flurm.node.step_events import StepEnded, StepFailedToStart, TaskEvent
from flurm.slurm.launch.spec import NO_VAL, LaunchSpec, SignalTarget, StepKey
from protocol.data_sets import VersionInfo
from protocol.job_copies import JobFiles
from protocol.schema import Record

STEPS, REGISTRAR, REPORTER, SRUNS = "flurmd_steps", "flurmd_registrar", "flurmd_reporter", "flurmd_sruns"
LEASES, COPIES = "flurmd_leases", "flurmd_copies"
STORAGE, GPUS = "flurmd_storage", "flurmd_gpus"

REGISTER = "register"
"""A cast that makes the registrar register the node again."""
PROLOG_FAILED = "prolog failed"
"""A cast that makes the registrar report a failed prolog, so that the controller drains the node."""
LAUNCH_REPLY_TIMEOUT_S = 2.0
"""How long the reply to `Launch` waits for the prolog's result.

srun would give up on a later reply, so it then gets a success and learns of any failure as a task event.
"""


class RenewLeases(msgspec.Struct, frozen=True):
    """A cast that makes the node renew the leases of its fenced runs now."""


class StepLaunched(msgspec.Struct, frozen=True):
    """A cast that a step of a job now writes the output of its script, or uses its directory."""

    job_id: int
    run: int
    is_batch: bool
    uid: int
    display_id: str
    directory_name: str = ""
    digest: str = ""
    rank: int | None = None
    """The position of this node in the run, or None if the job has no directory to copy."""


class JobStopped(msgspec.Struct, frozen=True):
    """A cast that a job's last step on this node has ended. `ended_s` is 0 if the time is unknown."""

    job_id: int
    restart_count: int
    ended_s: float
    is_clean: bool
    is_lost: bool
    is_signaled: bool = False


class HeldAlone(msgspec.Struct, frozen=True):
    """A cast with the jobs of other nodes whose files only this one has, each with the reason."""

    reasons: dict[int, str]


class HeldForOthers(msgspec.Struct, frozen=True):
    """A cast with this node's copies of the directories of unfinished jobs, whose own nodes are down or gone."""

    copies: list[JobFiles]


class AwaitGpuRelease(msgspec.Struct, frozen=True):
    """A cast to answer with `GpusReleased` once the GPUs with these device files can go to the next job."""

    job_id: int
    files: frozenset[str]


class GpusReleased(msgspec.Struct, frozen=True):
    """A cast that the driver has released the GPU memory of a job, or that the leader withholds those GPUs."""

    job_id: int


class MeasureGpus(msgspec.Struct, frozen=True):
    """A cast to send the leader a new sample, and then to answer with `GpusMeasured`."""

    event: StepEnded


class GpusMeasured(msgspec.Struct, frozen=True):
    """The end of a step, which has waited for a sample of the GPUs or for its timeout."""

    event: StepEnded


class ListHeldGpus(msgspec.Struct, frozen=True):
    """A call for the device files of the GPUs that may hold the memory of a job."""


class FetchData(msgspec.Struct, frozen=True):
    """A call to fetch a version of a data set for a user's job, unless that is under way. The reply is a CacheState."""

    version: VersionInfo
    uid: int


class ReplyFallback(msgspec.Struct, frozen=True):
    """The data for a standby process that answers srun's launch if flurmd dies during the prolog.

    `request` asks the stepd fork server to start it. `connection` leads to srun, and `channel` to flurmd.
    """

    request: str
    connection: socket.socket
    channel: socket.socket


class Launch(msgspec.Struct, frozen=True):
    """A call to run a batch script or a step's tasks at most once. The reply is 0 or an Errno.

    `allocated_s` is when the controller created the launch. `wait_for_prolog` delays the reply for the prolog's result.
    """

    spec: LaunchSpec | SrunSpec
    allocated_s: int
    prolog: dict[str, str] = {}
    """The environment of the job's prolog."""
    wait_for_prolog: bool = False
    fast_completion: bool = False
    """Whether the controller accepts, with the script's completion, a report that nothing of the job remains."""
    deadline_s: float = math.inf
    """A `time.monotonic` deadline, after which the launch is dropped and answered with `LAUNCH_TIMED_OUT`."""
    reply_fallback: ReplyFallback | None = None


class ResolveComponent(msgspec.Struct, frozen=True):
    """A call that maps a job ID, possibly a heterogeneous leader's, to the user's component on this node."""

    job_id: int
    uid: int


class SendPmiData(msgspec.Struct, frozen=True):
    """A call to pass srun's data to a step's PMI server. The reply is whether the step is running."""

    job_id: int
    step_id: int
    data: bytes


class Attach(msgspec.Struct, frozen=True):
    """A call to attach sattach to a step. The reply maps each running task's ID to its PID."""

    key: StepKey
    address: tuple[str, int]
    init_message: bytes
    pin: str = ""


class TerminateStep(msgspec.Struct, frozen=True):
    """A call to terminate one step while its job continues. The reply is whether the step is running."""

    job_id: int
    step_id: int
    grace_s: float
    reason: str


class SendToZygote(msgspec.Struct, frozen=True):
    """A call to have the stepd fork server (zygote) run a request in a child with these descriptors.

    The reply is whether the request was sent.
    """

    request: str
    fds: tuple[int, ...]


class LaunchProlog(msgspec.Struct, frozen=True):
    """A call to run a job's prolog before any launch and report the result to the controller.

    The reply is immediate: 0 or an Errno.
    """

    job_id: int
    restart_count: int
    uid: int
    prolog: dict[str, str]
    allocated_s: int
    extern: LaunchSpec | None = None
    """The job's extern step, which starts after the prolog."""
    start_s: int = 0
    """The start time of this run of the job; 0 if the controller does not send it."""
    deadline_s: float = math.inf
    het_leader_id: int = 0
    """The ID of the heterogeneous job's leader."""


class Terminate(msgspec.Struct, frozen=True):
    """A call to terminate a job on this node and then notify the controller. The reply is a `TerminateResult`."""

    job_id: int
    grace_s: float
    reason: str = ""
    decided_s: int = 0
    epilog: dict[str, str] | None = None
    """The environment of the job's epilog, or None if no epilog is to run."""
    started_s: int = 0
    restart_count: int = 0
    uid: int = 0
    next_run: int | None = None
    """The first restart count that this request does not apply to; None if the controller does not send it."""

    @property
    def run_key(self) -> tuple[int, ...]:
        """A key that distinguishes this termination from those of the job's other runs."""
        return self.job_id, self.started_s, self.restart_count


class TerminateResult(enum.Enum):
    """The reply to `Terminate`: the job is being terminated, or was already gone."""

    ENDING = "ending"
    GONE = "gone"


class Signal(msgspec.Struct, frozen=True):
    """A call to signal one step, or a whole job (NO_VAL). The reply is whether any of it is running here.

    A `target` of None selects the srun steps but not the batch script.
    """

    job_id: int
    signum: int
    target: SignalTarget | None
    step_id: int = NO_VAL
    is_pause: bool = False
    is_stop: bool = False
    """Whether the signal begins the grace time of a pause or a preemption."""


class Suspend(msgspec.Struct, frozen=True):
    """A call to suspend or resume a job. The reply is whether it is running here."""

    job_id: int
    resume: bool = False


class Notify(msgspec.Struct, frozen=True):
    """A call to write a message to a job's output. The reply is whether it is running here."""

    job_id: int
    text: str


class InputDamaged(msgspec.Struct, frozen=True):
    """A call to kill the steps whose programs have been given a cached data set with a damaged file."""

    version_id: str
    path: str


class GetJobOwner(msgspec.Struct, frozen=True):
    """A call for a job's UID. The reply is None if the job is unknown on this node."""

    job_id: int


class ListSteps(msgspec.Struct, frozen=True):
    """A call for the keys of the steps that are running or whose results are unacknowledged."""


class PrepareToStop(msgspec.Struct, frozen=True):
    """A call announcing flurmd's shutdown, after which no epilog starts. The reply is whether work remains."""


class DisownSteps(msgspec.Struct, frozen=True):
    """A cast to kill steps because another host has taken over this node's name.

    Their ends are not reported, since a controller would attribute them to the jobs' next runs.
    """

    keys: tuple[StepKey, ...]


class ResendReports(msgspec.Struct, frozen=True):
    """A cast that asks for all job reports that no controller has acknowledged.

    The actor that delivers reports to the controllers sends it when it starts.
    """


class Acknowledged(msgspec.Struct, frozen=True):
    """A cast saying that a controller has acknowledged a step's result.

    With `nothing_left`, the controller may send no termination request for the job.
    """

    key: StepKey
    nothing_left: bool = False


class NotifySrun(msgspec.Struct, frozen=True):
    """A cast to send a task event to a step's srun. Events already delivered are skipped."""

    event: TaskEvent


class EndOfSrunEvents(msgspec.Struct, frozen=True):
    """A cast saying that a step has no more task events.

    `SrunEventsDelivered` follows once srun has received them all or is gone.
    """

    key: StepKey


class SrunEventsDelivered(msgspec.Struct, frozen=True):
    """A cast saying that a step's srun has received all task events or is gone."""

    key: StepKey


class ResendSrunEvents(msgspec.Struct, frozen=True):
    """A cast that asks for all task launch and exit events not yet delivered to srun.

    The actor that delivers these events sends it when it starts.
    """


class EpilogDelivered(msgspec.Struct, frozen=True):
    """A cast saying that a controller has received the job's epilog completion."""

    job_id: int


class Report(msgspec.Struct, frozen=True):
    """A message to deliver to a controller. A job's reports are sent in order and deduplicated by `name`.

    `done`, if set, is cast to the steps actor after delivery.
    """

    job_id: int
    name: str
    msg_type: int
    record: Record
    done: object = None
    fallback: Report | None = None
    """The report to send instead if a controller refuses this one."""
    is_optional: bool = False
    """Whether a refusal counts as delivery."""
    accepts_any_reply: bool = False
    """Whether every error code counts as delivery, so that the report cannot hold up the job's later ones."""
    ended_s: float = 0.0
    """For the completion of a script or step, when it ended by this node's clock, or 0 if that is unknown."""


class StepResult(msgspec.Struct, frozen=True):
    """A step's final event, and whether nothing of its job remains on this node."""

    event: StepEnded | StepFailedToStart
    nothing_left: bool = False
