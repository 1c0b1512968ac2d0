"""Everything that can change a cluster, as plain data: what the log holds.

A command carries its time (`now_s`) and who asked (`user_id`); ids of new jobs are given when it is applied, which is
the same on every controller. `encode` and `decode` turn it into the bytes of a log entry and back.
"""

import contextlib

import msgspec

from flurm.core import first_release, machine
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records import encoding
from flurm.core.records.bits import EMPTY, Mask, keep_mask
from flurm.core.records.buffers import Pool
from flurm.core.records.cluster import Accounting, Settings
from flurm.core.records.crontabs import Recurrence
from flurm.core.records.enums import JobState, PartitionState, Reason
from flurm.core.records.gres import Devices
from flurm.core.records.jobs import Allocation, Dependency, JobSpec, OwedSignal, Script
from flurm.core.records.letters import Requeue, Said, Sync, Word
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.records.record import Record
from flurm.core.records.registry import Row
from flurm.core.records.reservations import Wish
from flurm.core.records.scheduling import Ranking, Scheduling
from flurm.core.records.steps import Srun, StepSpec
from flurm.core.records.triggers import Trigger
from flurm.core.records.used import NOTHING_USED, Used


class Command(Record, frozen=True, tag=True, kw_only=True):
    """Base of all commands."""

    now_s: int
    request_id: str = ""
    """Where given, a second command with it is not carried out: its sender is told what the first one's was told."""
    origin: str = ""
    """For the audit trail: the address from which a user has asked for it."""


class SubmitJob(Command, frozen=True):
    """A batch job, or a job array where `array` is given. Reply: Submitted or Rejected."""

    spec: JobSpec
    script: Script = Script()
    array: ArrayRequest | None = None
    dependencies: tuple[Dependency, ...] = ()
    hold: bool = False
    blobs: dict[str, bytes] = {}
    """Script and environment by digest, where the proposer did not have them yet: every controller keeps them."""
    strict: bool = False
    """Refuse what no partition can run as it is configured, and dependencies on jobs that never were, rather than let
    the job wait."""
    followers: tuple["SubmitJob", ...] = ()
    """The further parts of a heterogeneous job."""
    job_id: int = 0
    """Of a copy: the one that its origin has given it."""
    grants_priority: bool = False
    """The priority that is requested counts though the job is no operator's: the site's plugins want it."""
    waits_for_growth: bool = False
    """Though strict, a job that is larger than its partitions waits for them to get nodes, or higher limits."""

    @property
    def task_count(self) -> int:
        """How many jobs it makes."""
        return 1 if self.array is None else self.array.tasks.bit_count()


class UpdateJob(Command, frozen=True):
    """Change fields of a job or of array tasks. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    spec_changes: dict[str, object] = {}
    """Fields of its JobSpec and its Script, by name."""
    dependencies: tuple[Dependency, ...] | None = None
    """None: as they are."""
    priority: int | None = None
    """0 holds, UNLIMITED releases."""
    hold_kind: str | None = None
    """"user" or "admin" for a hold."""
    array_limit: int | None = None
    resets_age: bool = False
    """What it has gained by waiting is forgotten (ResetAccrueTime)."""
    strict: bool = False
    """Refuse dependencies on how jobs have ended that are not known."""
    end_s: int = 0
    """When those that run are to end (EndTime): each gets the time limit that follows for it."""


class KillJob(Command, frozen=True):
    """Signal or cancel a job or array tasks. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    """--full: the batch script too, not only its steps."""
    steps_only: bool = False
    array_only: bool = False
    spares_crontabs: bool = False
    hurry: bool = False
    """--hurry: nothing is staged out of its burst buffer."""
    sibling: str = ""
    """Only the copy that this cluster of the federation has."""


class KillJobs(Command, frozen=True):
    """The same for several jobs at once, each as far as the user may. Reply: Results."""

    user_id: int
    targets: tuple[Target, ...]
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    spares_crontabs: bool = False
    hurry: bool = False
    admin_comment: str | None = None


class RequeueJob(Command, frozen=True):
    """Put a running or ended job back in the queue. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    hold: bool = False
    special_exit: bool = False
    """Held, and shown as SPECIAL_EXIT until it is released."""
    incomplete: bool = False
    """Those that have ended stay so, and those that wait are no fault."""
    launch_failed: bool = False
    """A node daemon asks: it could not start the job."""


class TopJobs(Command, frozen=True):
    """Move a user's jobs ahead of his others (scontrol top). Reply: Done or Rejected."""

    user_id: int
    targets: tuple[Target, ...]


class CreateStep(Command, frozen=True):
    """Have a step run in a job. Reply: StepCreated, or Rejected: with NODES_BUSY, PROLOG_RUNNING or DISABLED
    it may ask again when it is called."""

    user_id: int
    job_id: int
    spec: StepSpec
    blobs: dict[str, bytes] = {}
    """As of a job, for the spec's `orders`."""
    step_id: int | None = None
    """Its number, where an earlier part of it has got one: in this job, or in another part of a heterogeneous job."""
    part: int | None = None
    """Which it is of a step that has all its parts in this job."""


class StepLaunched(Command, frozen=True):
    """A node has taken a step from the controller, or has refused it. Reply: Done."""

    job_id: int
    restarts: int
    step_id: int
    node: str
    is_refused: bool = False


class CallWaitingSteps(Command, frozen=True):
    """Have the next sruns of a job that wait for room ask again. Reply: Done."""

    job_id: int


class WatchSteps(Command, frozen=True):
    """Have somebody called when a job has no step any more. Reply: Done, or Rejected where it has none now."""

    job_id: int
    watcher: Srun


class StepEnded(Command, frozen=True):
    """The tasks of a step are over on some of its nodes, counted from 0. Reply: Done or Rejected."""

    job_id: int
    step_id: int
    first: int = 0
    last: int = 0
    exit_status: int = 0
    """The highest of the tasks', as wait(2) gives it."""
    used: Used = NOTHING_USED


class KillStep(Command, frozen=True):
    """Send a signal to a step; SIGKILL ends it. Reply: Done or Rejected."""

    user_id: int
    job_id: int
    step_id: int
    signal: int = 9


class UpdateStep(Command, frozen=True):
    """Give a step, or all steps of a job, another time limit. Reply: Done or Rejected."""

    user_id: int
    job_id: int
    step_id: int | None = None
    time_limit_min: int | None = None


class ExpireSteps(Command, frozen=True):
    """The time of these steps is up. Reply: Done."""

    steps: tuple[tuple[int, int], ...]
    """Ids of job and step."""


class Start(Record, frozen=True):
    """One decision of the scheduler: this job (this task of an array) starts here."""

    job_id: int
    allocation: Allocation
    partition: str
    task_id: int | None = None
    by: str = "Main"
    revision: int | None = None
    """Of the job that was planned for."""
    reservation: str | None = None
    time_limit_min: int | None = None
    """Where it makes do with less than it would like (--time-min)."""
    licenses: str | None = None
    """Where it has left a choice."""
    is_preferred: bool = False
    """The nodes are of its --prefer."""


class Preemption(Record, frozen=True):
    """Another decision: this run gives way to a job that waits, in a mode of `flurm.core.policy.precedence`."""

    job_id: int
    restarts: int
    to: int
    mode: str
    grace_s: int = 0
    has_borrowed: bool = False


class Outlook(Record, frozen=True):
    """What the scheduler knows of a job that it did not start."""

    job_id: int
    reason: Reason
    text: str | None = None
    start_s: int = 0
    nodes: Mask = EMPTY
    is_heir: bool = False
    """Others give way so that it can have these nodes."""
    hold_revision: int | None = None
    """If set, the job is held, unless it was updated since this revision. Used from machine version 3."""

    def __post_init__(self) -> None:
        if type(self.nodes) is not Mask:
            keep_mask(self, "nodes")


class ApplyPlan(Command, frozen=True):
    """A scheduling pass's decisions. Starts that no longer fit are left out. Reply: Done; Planned where it `goes_on`
    and was not dropped."""

    starts: tuple[Start, ...] = ()
    outlooks: tuple[Outlook, ...] = ()
    shape_version: int | None = None
    """Of the cluster that was planned on: where nodes have changed since, the plan's node numbers mean nothing."""
    terms_version: int | None = None
    preemptions: tuple[Preemption, ...] = ()
    site_factors: dict[int, int] = {}
    goes_on: bool = False
    """Further pieces of the same plan are to follow."""


class Reckon(Command, frozen=True):
    """Charge running jobs, and let usage fade until this part of it is left. Reply: Done."""

    since_s: int
    left: float
    ranking: Ranking


class Rank(Command, frozen=True):
    """Work out the priorities of these jobs anew. Reply: Done."""

    ids: tuple[int, ...]
    is_last: bool = True


class SetUsage(Command, frozen=True):
    """Forget what associations have used, and say what QOS have; by their ids. Reply: Done."""

    user_id: int
    associations: tuple[int, ...] = ()
    qos: dict[int, float] = {}


class SuspendJob(Command, frozen=True):
    """Stop a job, or let it go on. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    resumes: bool = False


class TakeTurns(Command, frozen=True):
    """It is time for suspended jobs to go on, or for others to stop. Reply: Done."""


class PauseTold(Command, frozen=True):
    """A node has stopped a job, or let it go on. Reply: Done."""

    job_id: int
    node: str
    turn: int


class Reserve(Command, frozen=True):
    """Make a reservation, which may leave its name open, or change one. Reply: Reserved, Done or Rejected."""

    user_id: int
    name: str
    wish: Wish
    is_new: bool = False


class Unreserve(Command, frozen=True):
    """Delete a reservation. Reply: Done or Rejected."""

    user_id: int
    name: str
    is_his: bool = False
    """The leader has found him among its users."""


class TendReservations(Command, frozen=True):
    """Time has come for these reservations. Reply: Done."""

    utc_offsets_s: dict[str, int]


class SetCrontab(Command, frozen=True):
    """Give a user another crontab, or none. Reply: CrontabSet or Rejected."""

    user_id: int
    owner: int
    text: str = ""
    entries: tuple[tuple[Recurrence, SubmitJob], ...] = ()
    blobs: dict[str, bytes] = {}


class Recur(Command, frozen=True):
    """When jobs of crontabs are to begin next, by id. Reply: Done."""

    begins: dict[int, int]


class LaunchDone(Command, frozen=True):
    """The batch host has accepted the script, or could not be made to. Reply: Done."""

    job_id: int
    restarts: int
    error: str | None = None
    drain_node: str | None = None
    """Where set, the node is drained with the error as its reason, and the job is held."""


class BatchEnded(Command, frozen=True):
    """The batch script is over. Reply: Done, or Rejected when it is no running job of this node."""

    job_id: int
    node: str
    exit_status: int
    slurm_rc: int = 0
    """Where the node could not run the job: why, as the node's number; the job is put back and held."""
    drain_reason: str | None = None
    """Where the node had better run no other job either: why."""
    used: Used = NOTHING_USED
    nothing_left: bool = False
    """Whether the node has nothing more to do about the job, unless that has had steps."""
    run: int | None = None
    """The restart count with which the script began, where its node says that."""


class PrologTaken(Command, frozen=True):
    """The node's slurmd has the order for the Prolog of this run of the job, and will tell of its end. Reply: Done."""

    job_id: int
    restarts: int
    node: str


class PrologDone(Command, frozen=True):
    """The job's Prolog is over on the node. Reply: Done."""

    job_id: int
    node: str


class EpilogDone(Command, frozen=True):
    """Nothing of the job is left on the node. Reply: Done."""

    job_id: int
    node: str
    return_code: int = 0


class ExpireJobs(Command, frozen=True):
    """Time has come for these jobs: limits, deadlines, ages. Reply: Done."""

    ids: tuple[int, ...]
    state: JobState = JobState.TIMEOUT
    is_by_the_clock: bool = False
    """For no other reason than their own times: one that has been given more since is spared."""


class SubmitterGone(Command, frozen=True):
    """The salloc or srun of an allocation has not answered for InactiveLimit. Reply: Done."""

    job_id: int


class SubmitterSeen(Command, frozen=True):
    """The salloc or srun of an allocation answers this controller; without one, does so no more. Reply: Done."""

    job_id: int
    heard_by: str = ""


class OweSignals(Command, frozen=True):
    """These signals, and no others, have still to reach a node for this run of a job. Reply: Done."""

    job_id: int
    restarts: int
    node: str
    signals: tuple[OwedSignal, ...] = ()


class PurgeJobs(Command, frozen=True):
    """Forget ended jobs that are older than MinJobAge. Reply: Done."""

    ids: tuple[int, ...]


class Wake(Command, frozen=True):
    """The begin time of waiting jobs has come. Reply: Done."""


class RegisterNode(Command, frozen=True):
    """A node daemon says who it is and what runs there. Reply: Done or Rejected."""

    name: str
    facts: NodeFacts
    jobs: tuple[int, ...] = ()
    """Ids of jobs that the daemon knows, running or not yet acknowledged."""
    steps: tuple[tuple[int, int], ...] = ()
    """Those that srun has launched there: the job's id and the step's."""
    since_s: int = 0
    """Launches accepted before this time must be among `jobs`, or are lost."""
    startup: bool = False
    drain_reason: str | None = None
    """Where the daemon says that its node had better run no job: why."""
    joins: Node | None = None
    """Where the daemon wants to be a node without being configured (`slurmd -Z`): what it says it is."""
    found: Devices | None = None
    reached_at: tuple[str, str] | None = None
    """Address and host name of a CLOUD node that is wherever it has been started."""
    labels: dict[str, str] = {}
    """What a daemon was started with (`slurmd --instance-id`), by the node's fields."""
    least_memory_percent: float = 100.0
    """With less of its configured memory the node is drained."""
    unheard: bool = False
    """Whether the daemon registers only because no controller has spoken to it. The log never has this."""
    sender: str = ""
    """The address that such a registration comes from. Nor this."""


class TakeFutureNode(Command, frozen=True):
    """A daemon asks which node it is to be (`slurmd -F`). Reply: NodeTaken or Rejected."""

    hostname: str
    address: str
    facts: NodeFacts
    feature: str | None = None


class NodesResponded(Command, frozen=True):
    """These nodes answer again. Reply: Done."""

    names: tuple[str, ...]


class NodesMissing(Command, frozen=True):
    """These nodes did not answer; `down` where they have been away too long. Reply: Done."""

    names: tuple[str, ...]
    down: bool = False
    reason: str = "Not responding"


class UpdateNode(Command, frozen=True):
    """An administrator changes nodes. Reply: Done or Rejected."""

    user_id: int
    names: str
    state: str | None = None
    """drain, resume, undrain, down, fail, idle ..."""
    reason: str | None = None
    changes: dict[str, object] = {}
    """Node fields by name."""


class CreateNodes(Command, frozen=True):
    """An administrator declares nodes at run time (`scontrol create nodename=`). Reply: Done or Rejected."""

    user_id: int
    nodes: tuple[Node, ...]


class DeleteNodes(Command, frozen=True):
    """Forget nodes that no job uses. Reply: Done, or Rejected where some stay; those that can go do all the same."""

    user_id: int
    names: str


class CreateJoinToken(Command, frozen=True):
    """Let `uses` nodes have the cluster's key with this token until `expires_s`. Reply: Done or Rejected."""

    user_id: int
    id: str
    expires_s: int
    uses: int


class UseJoinToken(Command, frozen=True):
    """A node has shown this token, and its signature is right. Reply: Done where it may have the key, or Rejected."""

    id: str
    node: str


class RevokeJoinToken(Command, frozen=True):
    """Let nobody join with this token any more. Reply: Done or Rejected."""

    user_id: int
    id: str


class EndLogin(Command, frozen=True):
    """The user's token with these times counts no more over HTTP. Reply: Done."""

    user_id: int
    made_s: int
    expires_s: int


class CreatePartition(Command, frozen=True):
    """Reply: Done or Rejected."""

    user_id: int
    partition: Partition


class UpdatePartition(Command, frozen=True):
    """Reply: Done or Rejected."""

    user_id: int
    name: str
    state: PartitionState | None = None
    changes: dict[str, object] = {}


class DeletePartition(Command, frozen=True):
    """Reply: Done or Rejected."""

    user_id: int
    name: str


class ProgramDone(Command, frozen=True):
    """A program of `Cluster.programs` has ended. Reply: Done."""

    id: int
    status: int = 0
    """As wait(2) gives it, of the last one that was run."""
    error: str | None = None
    """Why it could not be run, or was killed."""


class RemindJobs(Command, frozen=True):
    """These jobs have reached a part of their time limit that their users, or they, want to hear of. Reply: Done."""

    ids: tuple[int, ...]


class SetTrigger(Command, frozen=True):
    """Have a program run at an event. Reply: Done or Rejected."""

    user_id: int
    trigger: Trigger
    """Its id and its owner are given when it is applied."""


class ClearTriggers(Command, frozen=True):
    """Forget the triggers that all of these fit. Reply: Done or Rejected."""

    user_id: int
    id: int | None = None
    job_id: int | None = None
    owner: int | None = None


class ControllerEvent(Command, frozen=True):
    """Something that triggers may wait for has happened to a controller. Reply: Done."""

    kinds: int
    """A mask of flurm.core.records.triggers.TriggerKind."""


class RunTriggers(Command, frozen=True):
    """Run the programs whose event has been. Reply: Done."""


class RebootNodes(Command, frozen=True):
    """Reboot nodes once nothing runs on them. Reply: Done or Rejected."""

    user_id: int
    names: str
    asap: bool = False
    next_state: str | None = None
    """"resume", "down", or as it was before."""
    reason: str | None = None


class LookAtReboots(Command, frozen=True):
    """Have nodes reboot that are free for it, and give up those that did not come back. Reply: Done."""


class RebootTold(Command, frozen=True):
    """A node was told to reboot. Reply: Done."""

    name: str
    issued_s: int
    """Which reboot it was told of."""


class LookAtPower(Command, frozen=True):
    """Power nodes up and down, give up those that did not come, let jobs go on whose nodes have. Reply: Done."""

    is_new_leader: bool = False
    """Nothing of that: nodes that are powering up have their time anew."""


class LookAtBuffers(Command, frozen=True):
    """Call the functions of burst_buffer.lua that the clock has made due. Reply: Done."""


class BufferCallDone(Command, frozen=True):
    """A function of burst_buffer.lua, which is a program of `Cluster.programs`, has ended. Reply: Done."""

    id: int
    failure: str | None = None
    is_busy: bool = False
    """The data that it was to test have not arrived yet."""
    size: int = 0
    variables: tuple[str, ...] = ()
    pools: tuple[Pool, ...] = ()


class KeepPowered(Command, frozen=True):
    """An administrator says what is not to be powered down. Reply: Done or Rejected."""

    user_id: int
    what: str
    """One of "nodes", "partitions" or "states"."""
    words: tuple[str, ...] = ()


class CloseQueue(Command, frozen=True):
    """Take no new jobs until OpenQueue; what waits and runs goes on. Reply: Done or Rejected."""

    user_id: int
    reason: str = "drained"


class OpenQueue(Command, frozen=True):
    """Take new jobs again. Reply: Done or Rejected."""

    user_id: int


class Configure(Command, frozen=True):
    """The configuration as read at a start or a reconfigure. Reply: Done."""

    settings: Settings
    nodes: tuple[Node, ...]
    partitions: tuple[Partition, ...]
    fingerprint: str = ""
    keep_changes: bool = False
    """A plain restart keeps what administrators changed at run time (states, reasons, partition states)."""
    accounting: Accounting = Accounting()
    scheduling: Scheduling = Scheduling()


class ChangeRegistry(Command, frozen=True):
    """What sacctmgr has made final, or a daemon has told. Reply: Done, or Rejected where it is to be decided anew."""

    based_on: int
    """The registry's version."""
    rows: tuple[Row, ...] = ()
    reports: bytes = b""
    """What goes into the history with it (`flurm.accounting.reports`)."""


class Ordered(Command, frozen=True):
    """Somebody has given an order to a controller itself; this changes nothing but the audit trail. Reply: Done."""

    user_id: int
    name: str
    details: dict[str, object] = {}


class Reported(Command, frozen=True):
    """The accounting daemon has what happened up to an entry of the log. Reply: Done."""

    index: int


class Offered(Word, frozen=True):
    """An `Offer` as it is heard: the submission of the copy, or why this cluster would refuse that."""

    job: SubmitJob | Rejected
    viable: int = 0
    round: int = 0


class Updated(Word, frozen=True):
    """Likewise an `Amend`."""

    change: UpdateJob | Rejected
    viable: int = 0


Heard = Said | Offered | Updated | Requeue | Sync


class Hear(Command, frozen=True):
    """A sibling says these, each with the number of its letter. Reply: Done, or Rejected where the last one asks for a
    lock in vain."""

    sibling: int
    words: tuple[tuple[int, Heard], ...]
    blobs: dict[str, bytes] = {}


class Delivered(Command, frozen=True):
    """A sibling has its letters up to this number. Reply: Done or Rejected."""

    sibling: int
    upto: int = 0
    answers: tuple[tuple[int, int, bool], ...] = ()
    """To those that ask for a lock: their number, the job, and whether it is granted."""


class TendFederation(Command, frozen=True):
    """Time has come for claims, or there is something to tell of watches. Reply: Done."""


NAMING_MEMBERS = (ChangeRegistry, Configure)
"""The commands by which a cluster may join or leave a federation."""

AnyCommand = (
    SubmitJob | UpdateJob | KillJob | KillJobs | RequeueJob | TopJobs | ApplyPlan | LaunchDone | BatchEnded | EpilogDone
    | StepLaunched | CallWaitingSteps | WatchSteps | SubmitterGone | SubmitterSeen | OweSignals | PrologDone
    | PrologTaken
    | ExpireJobs | PurgeJobs | Wake | RegisterNode | NodesResponded | NodesMissing | UpdateNode | CreateNodes
    | DeleteNodes | CreatePartition | UpdatePartition | DeletePartition | CloseQueue | OpenQueue | Configure
    | CreateJoinToken | UseJoinToken | RevokeJoinToken | EndLogin
    | ProgramDone | RemindJobs | SetTrigger | ClearTriggers | ControllerEvent | RunTriggers
    | RebootNodes | LookAtReboots | RebootTold | LookAtPower | KeepPowered
    | CreateStep | StepEnded | KillStep | UpdateStep | ExpireSteps | ChangeRegistry | Ordered | Reported
    | Reckon | Rank | SetUsage | SuspendJob | TakeTurns | PauseTold | Reserve | Unreserve | TendReservations
    | LookAtBuffers | BufferCallDone
    | TakeFutureNode | SetCrontab | Recur | Hear | Delivered | TendFederation
)  # fmt: skip

_encoder = encoding.encoder()
_decoder: msgspec.msgpack.Decoder[AnyCommand] = encoding.decoder(AnyCommand)


def hearing(sibling: int, words: list[tuple[int, Heard]], now_s: int) -> Hear:
    """The command for these words, which brings the scripts of all copies along, each once."""
    blobs: dict[str, bytes] = {}
    bare: list[tuple[int, Heard]] = []
    for number, word in words:
        if isinstance(word, Offered) and isinstance(word.job, SubmitJob):
            blobs |= word.job.blobs
            bare.append((number, word.with_(job=word.job.with_(blobs={}))))
        else:
            bare.append((number, word))
    return Hear(sibling, tuple(bare), blobs, now_s=now_s)


def blobs_in(command: AnyCommand) -> dict[str, bytes]:
    """The contents that a command brings along, by digest."""
    return command.blobs if isinstance(command, SubmitJob | CreateStep | SetCrontab | Hear) else {}


def encode(command: AnyCommand) -> bytes:
    """The bytes of a command in the log."""
    return _encoder.encode(command)


def decode(data: bytes) -> AnyCommand:
    """The command that `encode` made the bytes of.

    Raises machine.Unsupported where a newer release has written it, msgspec.DecodeError for anything else.
    """
    if not first_release.may_have_written(data):
        with contextlib.suppress(msgspec.ValidationError):
            return _decoder.decode(data)
    try:
        return _decoder.decode(first_release.rewritten(data))
    except msgspec.ValidationError as unknown:
        raise machine.Unsupported(
            f"the Raft log contains data that this FLURM release does not recognize: {unknown}"
        ) from unknown
