"""The commands that change the cluster state. They are the entries of the Raft log.

A command is plain data that includes its timestamp (`now_s`) and the requesting user (`user_id`). Job ids are assigned
when a command is applied, identically on every controller. `encode` and `decode` convert to and from the bytes of a log
entry.
"""

import contextlib

import msgspec

from flurm.core import legacy_format, versions
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import ArrayRequest, Target
from flurm.core.records import encoding
from flurm.core.records.bits import EMPTY, Mask, coerce_mask_field
from flurm.core.records.burst_buffer import BufferPool
from flurm.core.records.cluster import AccountingSettings, ConfigRevision, EnrolledHost, KeyRotation, Settings
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.crontabs import CronSchedule
from flurm.core.records.enums import JobState, PartitionState, Reason
from flurm.core.records.fault_tolerance import IdleGpus, RunCause
from flurm.core.records.federation_messages import SiblingMessage, SiblingRequeue, SiblingSync, VerbatimMessage
from flurm.core.records.gres import Devices
from flurm.core.records.jobs import Allocation, Dependency, JobSpec, Script, UndeliveredSignal
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.records.notifications import Destination
from flurm.core.records.personal_credentials import PersonalCredential
from flurm.core.records.record import Record
from flurm.core.records.registry import Row
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.rollout import HostProgress, Rollout
from flurm.core.records.scheduling import PriorityState, SchedulingSettings
from flurm.core.records.step_usage import NO_USAGE, StepUsage
from flurm.core.records.steps import Srun, StepSpec
from flurm.core.records.storage import DataVersion, FullDisk, Shortage
from flurm.core.records.triggers import Trigger
from flurm.core.records.users import HostAccount, HostReport
from flurm.core.records.work_directories import DirectoryNodes


class Command(Record, frozen=True, tag=True, kw_only=True):
    """Base of all commands: the Raft log entries that change the replicated cluster state."""

    now_s: int
    request_id: str = ""
    """The deduplication key. If set, a later command with the same id is skipped and gets the first one's reply."""
    origin: str = ""
    """The client's address, for the audit trail."""


class SubmitJob(Command, frozen=True):
    """Submit a job, or a job array if `array` is set. Reply: Submitted or Rejected."""

    spec: JobSpec
    script: Script = Script()
    array: ArrayRequest | None = None
    dependencies: tuple[Dependency, ...] = ()
    hold: bool = False
    blobs: dict[str, bytes] = {}
    """Script and environment contents by digest, if new to the proposer. Every controller stores them."""
    strict: bool = False
    """Reject, rather than queue, a job that no partition can run as configured or that depends on a job that never
    existed.
    """
    other_components: tuple[SubmitJob, ...] = msgspec.field(default=(), name="followers")
    """The components of a heterogeneous job after the first."""
    job_id: int = 0
    """For a federated sibling job, the id assigned by its origin cluster."""
    grants_priority: bool = False
    """Honor the requested priority even for a non-operator, because a site plugin set it."""
    allow_oversized: bool = msgspec.field(default=False, name="waits_for_growth")
    """Despite `strict`, queue a job that is too large for its partitions until they gain nodes or higher limits."""

    @property
    def task_count(self) -> int:
        """The number of array tasks that this submission creates, or 1 if it is not a job array."""
        return 1 if self.array is None else self.array.tasks.bit_count()


class UpdateJob(Command, frozen=True):
    """Change fields of a job or of array tasks. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    spec_changes: dict[str, object] = {}
    """New values of JobSpec and Script fields, by name."""
    dependencies: tuple[Dependency, ...] | None = None
    """None leaves the dependencies unchanged."""
    priority: int | None = None
    """0 holds, UNLIMITED releases."""
    hold_kind: str | None = None
    """"user" or "admin" for a hold."""
    array_limit: int | None = None
    resets_age: bool = False
    """Reset the job's accrued age priority (ResetAccrueTime)."""
    strict: bool = False
    """Reject dependencies on the outcome of unknown jobs."""
    end_s: int = 0
    """The new EndTime of running jobs. Each job's time limit is derived from it."""


class KillJob(Command, frozen=True):
    """Signal or cancel a job or array tasks. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    """--full: signal the batch script as well as the steps."""
    steps_only: bool = False
    array_only: bool = False
    skip_cron_jobs: bool = msgspec.field(default=False, name="spares_crontabs")
    hurry: bool = False
    """--hurry: skip the burst buffer stage-out."""
    sibling: str = ""
    """If set, affect only the sibling job on this cluster of the federation."""


class KillJobs(Command, frozen=True):
    """Signal or cancel several jobs, checking permission for each. Reply: Results."""

    user_id: int
    targets: tuple[Target, ...]
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    skip_cron_jobs: bool = msgspec.field(default=False, name="spares_crontabs")
    hurry: bool = False
    admin_comment: str | None = None


class RequeueJob(Command, frozen=True):
    """Put a running or ended job back in the queue. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    hold: bool = False
    special_exit: bool = False
    """Hold the job and show it as SPECIAL_EXIT until it is released."""
    incomplete: bool = False
    """Skip finished jobs, and do not treat pending jobs as an error."""
    launch_failed: bool = False
    """Whether the request comes from a node daemon that could not launch the job."""
    is_forced: bool = False
    """Whether --no-requeue is overridden (PrologFlags=ForceRequeueOnFail)."""
    stops_waiting: bool = False
    """Only let a requeued job start without word from the nodes that it has lost. It requires version 8."""


class PauseJob(Command, frozen=True):
    """Hold jobs, and stop those that run as a preemption does. It requires version 9. Reply: Done or Rejected."""

    user_id: int
    target: Target


class ContinueJob(Command, frozen=True):
    """Release paused jobs. It requires version 9. Reply: Done or Rejected."""

    user_id: int
    target: Target


class TopJobs(Command, frozen=True):
    """Move jobs ahead of the same user's other jobs (`scontrol top`). Reply: Done or Rejected."""

    user_id: int
    targets: tuple[Target, ...]


class CreateStep(Command, frozen=True):
    """Create a job step. Reply: StepCreated or Rejected.

    After NODES_BUSY, PROLOG_RUNNING or DISABLED, srun may retry when it is notified.
    """

    user_id: int
    job_id: int
    spec: StepSpec
    blobs: dict[str, bytes] = {}
    """The contents of the spec's launch request, by digest, as in `SubmitJob`."""
    step_id: int | None = None
    """The id already assigned to an earlier component of the step, in this job or another hetjob component."""
    component: int | None = msgspec.field(default=None, name="part")
    """The component index, for a heterogeneous step that runs entirely within this job."""


class StepLaunched(Command, frozen=True):
    """Record that a node accepted or refused a step launched by the controller. Reply: Done."""

    job_id: int
    restarts: int
    step_id: int
    node: str
    is_refused: bool = False


class WakeWaitingSteps(Command, frozen=True, tag="CallWaitingSteps"):
    """Notify the next sruns that wait for resources in a job to retry. Reply: Done."""

    job_id: int


class WatchSteps(Command, frozen=True):
    """Request a notification when a job has no steps left. Reply: Done, or Rejected if it has none now."""

    job_id: int
    watcher: Srun


class StepEnded(Command, frozen=True):
    """Record that a step finished on its nodes `first` to `last` (zero-based). Reply: Done or Rejected."""

    job_id: int
    step_id: int
    first: int = 0
    last: int = 0
    exit_status: int = 0
    """The highest wait(2) status among the tasks."""
    used: StepUsage = NO_USAGE
    ended_s: int = 0
    """When the tasks ended, which is before `now_s` if the report was delayed. It requires version 8."""


class KillStep(Command, frozen=True):
    """Send a signal to a step; SIGKILL ends it. Reply: Done or Rejected."""

    user_id: int
    job_id: int
    step_id: int
    signal: int = 9


class UpdateStep(Command, frozen=True):
    """Change the time limit of one step or all steps of a job. Reply: Done or Rejected."""

    user_id: int
    job_id: int
    step_id: int | None = None
    time_limit_min: int | None = None


class ExpireSteps(Command, frozen=True):
    """Terminate steps that have reached their time limit. Reply: Done."""

    steps: tuple[tuple[int, int], ...]
    """(job id, step id) pairs."""


class StartDecision(Record, frozen=True):
    """A scheduler decision to start a job or array task on an allocation."""

    job_id: int
    allocation: Allocation
    partition: str
    task_id: int | None = None
    by: str = "Main"
    revision: int | None = None
    """The job revision that the scheduler saw."""
    reservation: str | None = None
    time_limit_min: int | None = None
    """The reduced time limit, if the job starts with less than it requested (--time-min)."""
    licenses: str | None = None
    """The selected licenses, if the job requested alternatives."""
    is_preferred: bool = False
    """Whether the nodes satisfy the job's --prefer."""
    qos: str | None = None
    """The QOS under which the job starts, if it requested several. It must be None for other jobs."""
    boots: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """The idle nodes to reboot first, each with the features to activate."""


class Preemption(Record, frozen=True):
    """A scheduler decision to preempt a running job for a pending one.

    `mode` is a preemption mode from `flurm.core.policy.preempt_rules`.
    """

    job_id: int
    restarts: int
    preemptor_id: int = msgspec.field(name="to")
    mode: str
    grace_s: int = 0
    has_borrowed: bool = False


class PendingUpdate(Record, frozen=True):
    """The scheduler's update of a pending job's reason, expected start time and planned nodes."""

    job_id: int
    reason: Reason
    text: str | None = None
    start_s: int = 0
    nodes: Mask = EMPTY
    awaits_preemption: bool = msgspec.field(default=False, name="is_heir")
    """Whether other jobs are being preempted to free `nodes` for this job."""
    hold_revision: int | None = None
    """If set, the job is held, unless it was updated since this revision."""

    def __post_init__(self) -> None:
        """Convert `nodes` to a `Mask` if it was given as a plain integer."""
        if type(self.nodes) is not Mask:
            coerce_mask_field(self, "nodes")


class ApplyPlan(Command, frozen=True):
    """Apply the decisions of a scheduling cycle, skipping starts that no longer fit.

    Reply: `PlanChunkApplied` if `has_more` is set and the plan was not discarded, otherwise Done.
    """

    starts: tuple[StartDecision, ...] = ()
    pending_updates: tuple[PendingUpdate, ...] = msgspec.field(default=(), name="outlooks")
    shape_version: int | None = None
    """The node layout version that the scheduler saw. If it has changed, the plan's node indexes are invalid."""
    terms_version: int | None = None
    preemptions: tuple[Preemption, ...] = ()
    site_factors: dict[int, int] = {}
    has_more: bool = msgspec.field(default=False, name="goes_on")
    """Whether more chunks of the same plan follow."""


class DecayUsage(Command, frozen=True, tag="Reckon"):
    """Charge the usage of running jobs and decay past usage by `decay_factor`. Reply: Done."""

    since_s: int
    decay_factor: float = msgspec.field(name="left")
    ranking: PriorityState


class RecalculatePriorities(Command, frozen=True, tag="Rank"):
    """Recalculate the priorities of a batch of jobs. Reply: Done."""

    ids: tuple[int, ...]
    is_last: bool = True


class SetUsage(Command, frozen=True):
    """Reset the raw usage of associations and set the raw usage of QOS, both by id. Reply: Done."""

    user_id: int
    associations: tuple[int, ...] = ()
    qos: dict[int, float] = {}


class SetQuota(Command, frozen=True):
    """Change a quota (`flurm.core.policy.quotas`). Reply: Done or Rejected."""

    user_id: int
    scope: str
    """One of "per-user", "user" or "account"."""
    name: str = ""
    amounts: dict[str, int | None] = {}
    """The new amounts by TRES name. None removes a limit."""
    uid: int | None = None
    """The uid of the named user, who is added if necessary."""


class SuspendJob(Command, frozen=True):
    """Suspend or resume a job. Reply: Done, Rejected or Results."""

    user_id: int
    target: Target
    resumes: bool = False


class GangTick(Command, frozen=True, tag="TakeTurns"):
    """Resume or suspend the jobs that are due under gang scheduling or suspend preemption. Reply: Done."""


class SuspendAcked(Command, frozen=True, tag="PauseTold"):
    """Record that a node has suspended or resumed a job. Reply: Done."""

    job_id: int
    node: str
    turn: int


class SetReservation(Command, frozen=True, tag="Reserve"):
    """Create or update a reservation. Reply: ReservationCreated, Done or Rejected.

    A new reservation with an empty name gets a generated one.
    """

    user_id: int
    name: str
    request: ReservationRequest = msgspec.field(name="wish")
    is_new: bool = False


class DeleteReservation(Command, frozen=True, tag="Unreserve"):
    """Delete a reservation. Reply: Done or Rejected."""

    user_id: int
    name: str
    is_member: bool = msgspec.field(default=False, name="is_his")
    """Whether the leader found the requester among the reservation's users."""


class ReservationTick(Command, frozen=True, tag="TendReservations"):
    """Run the periodic maintenance that is due for the given reservations. Reply: Done."""

    utc_offsets_s: dict[str, int]


class SetCrontab(Command, frozen=True):
    """Replace or remove a user's scrontab. Reply: CrontabSet or Rejected."""

    user_id: int
    owner: int
    text: str = ""
    entries: tuple[tuple[CronSchedule, SubmitJob], ...] = ()
    blobs: dict[str, bytes] = {}
    owner_name: str | None = None


class ScheduleCronJobs(Command, frozen=True, tag="Recur"):
    """Set the next begin times of scrontab jobs, by job id. Reply: Done."""

    begin_times: dict[int, int] = msgspec.field(name="begins")


class LaunchDone(Command, frozen=True):
    """Record that the batch host accepted the script, or that the launch failed. Reply: Done."""

    job_id: int
    restarts: int
    error: str | None = None
    drain_node: str | None = None
    """If set, this node is drained with the error as its reason, and the job is held."""


class BatchEnded(Command, frozen=True):
    """Record that a batch script exited. Reply: Done, or Rejected if the job is not running on this node."""

    job_id: int
    node: str
    exit_status: int
    slurm_rc: int = 0
    """The node's error code if it could not run the job. The job is then requeued and held."""
    drain_reason: str | None = None
    """If set, the node is drained with this reason."""
    used: StepUsage = NO_USAGE
    is_cleaned_up: bool = msgspec.field(default=False, name="nothing_left")
    """Whether the node needs no further cleanup, provided that the job had no steps."""
    run: int | None = None
    """The job's restart count when the script started, if the node reports it."""
    cause: RunCause | None = None
    """STALL or TIMEOUT if the node itself ended the run."""
    probe_nodes: bool = False
    """Whether a failure takes effect only after `NodesProbed`."""
    ended_s: int = 0
    """When the script ended, if the report was delayed. It requires version 8."""
    overdrawn_by: int = 0
    """The job that exceeded its part of this job's GPU when the script failed. It requires version 9."""


class NodesProbed(Command, frozen=True):
    """Record which nodes of a failed run are dead (`flurm.core.nodes.failure_probes`). Reply: Done."""

    job_id: int
    run: int
    """The job's restart count during the run."""
    silent: tuple[str, ...] = ()
    rebooted: tuple[str, ...] = ()


class RecordFullDisk(Command, frozen=True):
    """Record that a run has filled a disk, or has found no room on it. Reply: Done."""

    job_id: int
    run: int
    disk: FullDisk


class RecordInputSupport(Command, frozen=True):
    """Record that the daemon which a node has started at this time can fetch the inputs of jobs. Reply: Done."""

    node: str
    daemon_start_s: int


class RecordDamagedDisk(Command, frozen=True):
    """Record what a node has found damaged on its disk, or with "" that this is long ago. Reply: Done."""

    node: str
    text: str
    until_s: int = 0
    """If `node` is a controller, which reports only once, how long this is shown."""


class RecordLeftovers(Command, frozen=True):
    """Record what ended jobs have left in a node's /dev/shm, or with "" that it is gone. Reply: Done."""

    node: str
    text: str


class EndShortages(Command, frozen=True):
    """Forget full disks, each given with its user's uid. Reply: Done."""

    shortages: tuple[tuple[int, Shortage], ...]


class RecordDirectoryNodes(Command, frozen=True):
    """Say which nodes have the working directory of these pending jobs, or None if they need none. Reply: Done."""

    job_ids: tuple[int, ...]
    nodes: DirectoryNodes | None


class BeginUpload(Command, frozen=True):
    """Let a user upload a new version of a data set to its only holder. Reply: Done or Rejected."""

    upload: DataVersion


class PublishUpload(Command, frozen=True):
    """Make a complete upload the current version of its data set. Reply: Done or Rejected."""

    id: str
    owner: str
    digest: str


class RemoveData(Command, frozen=True):
    """Remove a version of a data set, or all of it if `number` is 0. Reply: Done or Rejected."""

    owner: str
    name: str
    number: int
    user_id: int
    user_name: str


class ReviseDataVersions(Command, frozen=True):
    """Replace or delete records of data sets, each only if it is still the first of its pair. Reply: Done."""

    revisions: tuple[tuple[DataVersion, DataVersion | None], ...]


class RecordOutputStart(Command, frozen=True):
    """Record where the output of a job's first run begins in the files to which it appends. Reply: Done."""

    job_id: int
    stdout_start: int
    stderr_start: int


class RecordScriptExit(Command, frozen=True):
    """Stop the clock of a run whose script has exited, and whose node is syncing its files. Reply: Done."""

    job_id: int
    run: int


class RecordOutputEnd(Command, frozen=True):
    """Record where the output of an ended run stops in the job's files. Reply: Done."""

    job_id: int
    run: int
    stdout_end: int | None
    stderr_end: int | None


class RecordCopies(Command, frozen=True):
    """Record a node's job directories with their copies, by job ID, and its count of copies. Reply: Done."""

    node: str
    directories: tuple[tuple[int, JobDirectory], ...]
    count: CopyCount


class PrologAccepted(Command, frozen=True, tag="PrologTaken"):
    """Record that slurmd accepted the Prolog request for this run and will report its end. Reply: Done."""

    job_id: int
    restarts: int
    node: str


class PrologDone(Command, frozen=True):
    """Record that a job's Prolog finished on a node. Reply: Done."""

    job_id: int
    node: str


class EpilogDone(Command, frozen=True):
    """Record that a node has finished cleaning up after a job. Reply: Done."""

    job_id: int
    node: str
    return_code: int = 0


class ExpireJobs(Command, frozen=True):
    """End jobs that have reached a time limit, deadline or age limit. Reply: Done."""

    ids: tuple[int, ...]
    state: JobState = JobState.TIMEOUT
    recheck_expiry: bool = msgspec.field(default=False, name="is_by_the_clock")
    """Whether the jobs expire only because of their own times, so that a job extended since then is skipped."""


class SubmitterGone(Command, frozen=True):
    """Record that an allocation's salloc or srun has not responded for InactiveLimit. Reply: Done."""

    job_id: int


class SubmitterSeen(Command, frozen=True):
    """Record which controller can reach an allocation's salloc or srun (empty for none). Reply: Done."""

    job_id: int
    controller: str = msgspec.field(default="", name="heard_by")


class SetPendingSignals(Command, frozen=True, tag="OweSignals"):
    """Replace the list of signals not yet delivered to a node for one run of a job. Reply: Done."""

    job_id: int
    restarts: int
    node: str
    signals: tuple[UndeliveredSignal, ...] = ()


class PurgeJobs(Command, frozen=True):
    """Purge finished jobs that are older than MinJobAge. Reply: Done."""

    ids: tuple[int, ...]


class WakeJobs(Command, frozen=True, tag="Wake"):
    """Re-evaluate the pending jobs whose begin time has arrived. Reply: Done."""


class RegisterNode(Command, frozen=True):
    """Register a node with its hardware, its jobs and its GRES devices. Reply: Done or Rejected."""

    name: str
    facts: NodeFacts
    jobs: tuple[int, ...] = ()
    """Ids of jobs that the daemon knows, running or not yet acknowledged."""
    steps: tuple[tuple[int, int], ...] = ()
    """(job id, step id) of the steps that srun has launched on the node."""
    since_s: int = 0
    """Launches accepted before this time must be among `jobs`, or are lost."""
    startup: bool = False
    drain_reason: str | None = None
    """Set if the daemon asks for its node to be drained."""
    dynamic_node: Node | None = msgspec.field(default=None, name="joins")
    """The node's own definition, if it registers as a dynamic node (`slurmd -Z`)."""
    reported_gres: Devices | None = msgspec.field(default=None, name="found")
    reached_at: tuple[str, str] | None = None
    """The address and hostname of a CLOUD node, which depend on where it was started."""
    labels: dict[str, str] = {}
    """Values from the daemon's command line (`slurmd --instance-id`), by node field name."""
    min_memory_percent: float = msgspec.field(default=100.0, name="least_memory_percent")
    """The node is drained if it has less than this percentage of its configured memory."""
    no_controller_contact: bool = msgspec.field(default=False, name="unheard")
    """Whether the daemon registers only because no controller has contacted it. Never written to the log."""
    sender: str = ""
    """The source address of such a registration. Never written to the log."""
    topology: str | None = None
    """The node's new `Topology=`, from the daemon's --conf option."""
    topology_fault: str | None = None
    """Set instead if that option is invalid. The node is then drained with INVALID_REG."""
    last_alive_s: int = 0
    """After an outage, when the runs that the node has lost are taken to have ended."""
    load: tuple[int, int, int, int] | None = None
    """The fields of the node's `NodeLoad`, for the node manager to publish. Never written to the log."""


class ClaimFutureNode(Command, frozen=True, tag="TakeFutureNode"):
    """Assign a FUTURE node to a daemon (`slurmd -F`). Reply: FutureNodeAssigned or Rejected."""

    hostname: str
    address: str
    facts: NodeFacts
    feature: str | None = None


class NodesResponded(Command, frozen=True):
    """Mark nodes as responding again. Reply: Done."""

    names: tuple[str, ...]


class NodesMissing(Command, frozen=True):
    """Mark nodes as not responding, and as DOWN if `down` is set. Reply: Done."""

    names: tuple[str, ...]
    down: bool = False
    reason: str = "Not responding"
    last_alive_s: int = 0
    """As in `RegisterNode`."""


class LeaseExpired(Command, frozen=True):
    """Take a fenced run off the nodes that did not renew its lease. Reply: Done."""

    lease_id: str
    nodes: tuple[str, ...]


class CloseLease(Command, frozen=True):
    """Record that no node can execute a fenced run any more. Reply: Done."""

    lease_id: str


class CreditFrozenTime(Command, frozen=True):
    """Extend the limits of a fenced run that has been frozen for `frozen_s` in total. Reply: Done."""

    lease_id: str
    frozen_s: int


class EndLeaseHold(Command, frozen=True):
    """Allow leases again after the restore of a backup. Reply: Done."""


class UpdateNode(Command, frozen=True):
    """Change the state or fields of nodes (`scontrol update`). Reply: Done or Rejected."""

    user_id: int
    names: str
    state: str | None = None
    """drain, resume, undrain, down, fail, idle ..."""
    reason: str | None = None
    changes: dict[str, object] = {}
    """Node fields by name."""


class QuarantineNode(Command, frozen=True):
    """Drain a bad node, unless it is already out of service or too many nodes are quarantined. Reply: Done."""

    name: str
    reason: str


class ReleaseNode(Command, frozen=True):
    """Return a node that has passed its health checks to service, if its quarantine may end. Reply: Done."""

    name: str


class SetOccupiedGpus(Command, frozen=True):
    """Replace the indexes of a node's GPUs that no job can get, because something else uses them. Reply: Done."""

    node: str
    indexes: tuple[int, ...]
    unreleased: tuple[int, ...] = ()
    """The occupied GPUs that hold the memory of a job that has ended. It requires version 9."""


class SetIdleWarning(Command, frozen=True):
    """Warn the run with this restart count that its GPUs are idle. None withdraws the warning. Reply: Done."""

    job_id: int
    run: int
    evidence: IdleGpus | None


class EndIdleJob(Command, frozen=True):
    """End the run with this restart count, whose GPUs have stayed idle since its warning. Reply: Done."""

    job_id: int
    run: int
    evidence: IdleGpus


class EndOverdrawingJob(Command, frozen=True):
    """End the run with this restart count, which exceeds its part of a shared GPU's memory. Reply: Done."""

    job_id: int
    run: int
    evidence: str


class CreateNodes(Command, frozen=True):
    """Create dynamic nodes (`scontrol create nodename=`). Reply: Done or Rejected."""

    user_id: int
    nodes: tuple[Node, ...]


class DeleteNodes(Command, frozen=True):
    """Delete nodes that no job uses.

    Reply: Done, or Rejected if some cannot be deleted. The others are deleted regardless.
    """

    user_id: int
    names: str


class CreateJoinToken(Command, frozen=True):
    """Create a token that lets `uses` nodes fetch the cluster key until `expires_s`. Reply: Done or Rejected."""

    user_id: int
    id: str
    expires_s: int
    uses: int


class UseJoinToken(Command, frozen=True):
    """Redeem a join token whose signature was verified. Reply: Done if the node may join, or Rejected."""

    id: str
    node: str


class RevokeJoinToken(Command, frozen=True):
    """Revoke a join token. Reply: Done or Rejected."""

    user_id: int
    id: str


class EnrolHost(Command, frozen=True):
    """Store the credential of a controller, or of a host that has redeemed a join token. Reply: Done or Rejected."""

    host: EnrolledHost


class RetireHost(Command, frozen=True):
    """Mark an automatic host as leaving, so that the leader moves its vote elsewhere. Reply: Done or Rejected."""

    id: str
    revokes: bool = False
    """Whether its credential ends now. The host is then forgotten once it is no longer a member."""


class ForgetHost(Command, frozen=True):
    """Delete a host's credential, unless it has enrolled again with another `public_key`. Reply: Done."""

    id: str
    public_key: bytes


class RotateKeys(Command, frozen=True):
    """Start to replace the cluster's keys. Reply: Done or Rejected."""

    user_id: int
    rotation: KeyRotation
    recipients: tuple[EnrolledHost, ...]


class DeliverKeys(Command, frozen=True):
    """Ask whether an authenticated host may have its new keys. Reply: Done or Rejected."""

    id: str


class StorePackageChunk(Command, frozen=True):
    """Store a part of a release's package on every controller. Reply: Done."""

    blobs: dict[str, bytes]


class SetRollout(Command, frozen=True):
    """Replace the upgrade of all hosts whose ID is `replaces`. Reply: Done or Rejected."""

    rollout: Rollout
    replaces: str


class SetHostProgress(Command, frozen=True):
    """Record how far a host has got with an upgrade. Reply: Done or Rejected."""

    rollout_id: str
    host_id: str
    progress: HostProgress


class RevokeLogin(Command, frozen=True, tag="EndLogin"):
    """Revoke a user's HTTP token, identified by its issue and expiry times. Reply: Done."""

    user_id: int
    issued_s: int = msgspec.field(name="made_s")
    expires_s: int


class IssueLoginCode(Command, frozen=True):
    """Store the one-time code with this digest, at the request of `user_id`. Reply: Done or Rejected."""

    user_id: int
    digest: str
    code: PersonalCredential


class RedeemLoginCode(Command, frozen=True):
    """Replace a code of `user_id` with the personal credential that has `digest`. Reply: Done or Rejected."""

    user_id: int
    code_digest: str
    digest: str
    label: str
    expires_s: int


class RevokeCredentials(Command, frozen=True):
    """Delete personal credentials and codes, at the request of `user_id`. Reply: Done."""

    user_id: int
    digests: tuple[str, ...]


class RecordAccounts(Command, frozen=True):
    """Store a host's report on its accounts. Reply: Done or Rejected."""

    host: str
    report: HostReport
    accounts: tuple[HostAccount, ...]


class EnrolUser(Command, frozen=True):
    """Give a cluster uid to a name for which a host has vouched with this uid. Reply: Done or Rejected."""

    name: str
    uid: int


class AddUser(Command, frozen=True):
    """Give a user an account on every host (`flurm users add`). Reply: Done or Rejected."""

    user_id: int
    name: str
    ssh_keys: tuple[str, ...] = ()


class RemoveUser(Command, frozen=True):
    """End a user's jobs and access (`flurm users remove`). Reply: Done or Rejected."""

    user_id: int
    name: str


class AddDestination(Command, frozen=True):
    """Store a notification destination of the caller. Reply: Done or Rejected."""

    user_id: int
    destination: Destination


class RemoveDestination(Command, frozen=True):
    """Delete a notification destination. Reply: Done or Rejected."""

    user_id: int
    owner: int
    name: str


class ProbeDestination(Command, frozen=True):
    """Have a test message sent to a destination of the caller. Reply: Done or Rejected."""

    user_id: int
    name: str


class RecordDelivery(Command, frozen=True):
    """Store the result of the leader's attempt to deliver a notification. Reply: Done."""

    owner: int
    name: str
    added_s: int
    position: tuple[int, int] | None
    """The notification that is done, or None if the attempt will be repeated."""
    error: str = ""


class CreatePartition(Command, frozen=True):
    """Create a partition. Reply: Done or Rejected."""

    user_id: int
    partition: Partition


class UpdatePartition(Command, frozen=True):
    """Change the state or fields of a partition. Reply: Done or Rejected."""

    user_id: int
    name: str
    state: PartitionState | None = None
    changes: dict[str, object] = {}


class DeletePartition(Command, frozen=True):
    """Delete a partition. Reply: Done or Rejected."""

    user_id: int
    name: str


class ProgramDone(Command, frozen=True):
    """Record the result of an external program run by the controller. Reply: Done.

    `id` is the key of the run in `Cluster.programs`.
    """

    id: int
    status: int = 0
    """The wait(2) status of the last executable that ran."""
    error: str | None = None
    """The reason why the program could not run or was killed."""


class SendTimeLimitWarnings(Command, frozen=True, tag="RemindJobs"):
    """Send the time limit mails and warning signals that are due for these jobs. Reply: Done."""

    ids: tuple[int, ...]


class SetTrigger(Command, frozen=True):
    """Register a program to run when an event occurs. Reply: Done or Rejected."""

    user_id: int
    trigger: Trigger
    """The trigger's id and owner are assigned when the command is applied."""


class ClearTriggers(Command, frozen=True):
    """Delete the triggers that match all given filters. Reply: Done or Rejected."""

    user_id: int
    id: int | None = None
    job_id: int | None = None
    owner: int | None = None


class ControllerEvent(Command, frozen=True):
    """Record a controller event for triggers. Reply: Done."""

    kinds: int
    """A mask of flurm.core.records.triggers.TriggerKind."""


class RunTriggers(Command, frozen=True):
    """Fire the triggers whose event has occurred. Reply: Done."""


class RebootNodes(Command, frozen=True):
    """Reboot nodes once nothing runs on them. Reply: Done or Rejected."""

    user_id: int
    names: str
    asap: bool = False
    next_state: str | None = None
    """The state after the reboot: "resume", "down", or None to keep the previous state."""
    reason: str | None = None
    action: str | None = None
    controller_program: str | None = None
    """The PowerAction that replaces RebootProgram, and its program if the controller runs it."""


class DrainNodes(Command, frozen=True):
    """Drain nodes, and optionally move their jobs and reboot them. It requires version 9. Reply: Done or Rejected."""

    user_id: int
    names: str
    reason: str
    moves: bool = False
    reboots: bool = False
    is_forced: bool = False
    """Whether the reboot need not wait for copies that have a problem."""
    action: str | None = None
    """The power action that replaces RebootProgram."""


class RebootTick(Command, frozen=True, tag="LookAtReboots"):
    """Issue requested reboots to idle nodes, and time out nodes that did not return. Reply: Done."""


class RebootSent(Command, frozen=True, tag="RebootTold"):
    """Record that a reboot request was sent to a node. Reply: Done."""

    name: str
    issued_s: int
    """The issue time, which identifies the reboot."""


class PowerSaveTick(Command, frozen=True, tag="LookAtPower"):
    """Power nodes up and down, time out failed resumes, and launch jobs whose nodes are up. Reply: Done."""

    is_new_leader: bool = False
    """If set, only restart the timeout of the nodes that are powering up."""


class BurstBufferTick(Command, frozen=True, tag="LookAtBuffers"):
    """Start the periodic and retried burst_buffer.lua calls that are due. Reply: Done."""


class BufferCallDone(Command, frozen=True):
    """Record the result of a burst_buffer.lua call in `Cluster.programs`. Reply: Done."""

    id: int
    failure: str | None = None
    is_busy: bool = False
    """Whether the data transfer that the call polled is still in progress."""
    size: int = 0
    variables: tuple[str, ...] = ()
    pools: tuple[BufferPool, ...] = ()


class SetSuspendExclusions(Command, frozen=True, tag="KeepPowered"):
    """Set SuspendExcNodes, SuspendExcParts or SuspendExcStates. Reply: Done or Rejected."""

    user_id: int
    kind: str = msgspec.field(name="what")
    """One of "nodes", "partitions" or "states"."""
    values: tuple[str, ...] = msgspec.field(default=(), name="words")


class CloseQueue(Command, frozen=True):
    """Stop accepting jobs until OpenQueue. Existing jobs are unaffected. Reply: Done or Rejected."""

    user_id: int
    reason: str = "drained"


class OpenQueue(Command, frozen=True):
    """Accept new jobs again. Reply: Done or Rejected."""

    user_id: int


class Configure(Command, frozen=True):
    """Apply the configuration read at startup or on reconfigure. Reply: Done."""

    settings: Settings
    nodes: tuple[Node, ...]
    partitions: tuple[Partition, ...]
    fingerprint: str = ""
    keep_changes: bool = False
    """A plain restart keeps what administrators changed at run time (states, reasons, partition states)."""
    accounting: AccountingSettings = AccountingSettings()
    scheduling: SchedulingSettings = SchedulingSettings()
    revision: ConfigRevision | None = None
    """The managed configuration that this command was derived from. Its number must follow the latest one."""


class ChangeRegistry(Command, frozen=True):
    """Apply account, user and QOS changes committed by sacctmgr or sent by the accounting daemon.

    Reply: Done, or Rejected if the changes must be recomputed against a newer version of those records (the registry).
    """

    base_version: int = msgspec.field(name="based_on")
    """The registry version that the changes were computed from."""
    rows: tuple[Row, ...] = ()
    events: bytes = msgspec.field(default=b"", name="reports")
    """Encoded accounting events to record with the change (`flurm.accounting.event_types`)."""


class AuditAdminRequest(Command, frozen=True, tag="Ordered"):
    """Add an administrative request to the audit trail without changing the state. Reply: Done."""

    user_id: int
    name: str
    details: dict[str, object] = {}


class AccountingAcked(Command, frozen=True, tag="Reported"):
    """Record that the accounting daemon has all events up to a log index. Reply: Done."""

    index: int


class ReceivedOffer(SiblingMessage, frozen=True, tag="Offered"):
    """A job offered by a federation sibling, as a local submission or as this cluster's rejection."""

    job: SubmitJob | Rejected
    viable: int = 0
    round: int = 0


class ReceivedUpdate(SiblingMessage, frozen=True, tag="Updated"):
    """A federation sibling's job update, as a local update command or as this cluster's rejection."""

    change: UpdateJob | Rejected
    viable: int = 0


InboundMessage = VerbatimMessage | ReceivedOffer | ReceivedUpdate | SiblingRequeue | SiblingSync


class ReceiveSiblingMessages(Command, frozen=True, tag="Hear"):
    """Process (sequence number, message) pairs from a federation sibling.

    Reply: Done, or Rejected if the last message is a lock request that is denied.
    """

    sibling: int
    messages: tuple[tuple[int, InboundMessage], ...] = msgspec.field(name="words")
    blobs: dict[str, bytes] = {}


class SiblingAcked(Command, frozen=True, tag="Delivered"):
    """Record that a sibling received all messages up to a sequence number. Reply: Done or Rejected."""

    sibling: int
    upto: int = 0
    lock_replies: tuple[tuple[int, int, bool], ...] = msgspec.field(default=(), name="answers")
    """Replies to lock requests, as (sequence number, job id, granted)."""


class FederationTick(Command, frozen=True, tag="TendFederation"):
    """Expire overdue lock claims on federated jobs and report dependency changes. Reply: Done."""


FEDERATION_MEMBERSHIP_COMMANDS = (ChangeRegistry, Configure)
"""The commands by which a cluster may join or leave a federation."""

AnyCommand = (
    SubmitJob | UpdateJob | KillJob | KillJobs | RequeueJob | TopJobs | ApplyPlan | LaunchDone | BatchEnded | EpilogDone
    | StepLaunched | WakeWaitingSteps | WatchSteps | SubmitterGone | SubmitterSeen | SetPendingSignals | PrologDone
    | NodesProbed | PrologAccepted | RecordOutputEnd | RecordOutputStart | RecordCopies | RecordScriptExit
    | ExpireJobs | PurgeJobs | WakeJobs | RegisterNode | NodesResponded | NodesMissing | UpdateNode | CreateNodes
    | DeleteNodes | CreatePartition | UpdatePartition | DeletePartition | CloseQueue | OpenQueue | Configure
    | CreateJoinToken | UseJoinToken | RevokeJoinToken | RevokeLogin | EnrolHost | RotateKeys | DeliverKeys
    | RetireHost | ForgetHost
    | ProgramDone | SendTimeLimitWarnings | SetTrigger | ClearTriggers | ControllerEvent | RunTriggers
    | IssueLoginCode | RedeemLoginCode | RevokeCredentials | RecordAccounts | EnrolUser | AddUser | RemoveUser
    | AddDestination | RemoveDestination | ProbeDestination | RecordDelivery
    | QuarantineNode | ReleaseNode | SetOccupiedGpus | SetIdleWarning | EndIdleJob | EndOverdrawingJob
    | StorePackageChunk | SetRollout | SetHostProgress
    | RecordDirectoryNodes | PauseJob | ContinueJob | DrainNodes
    | RecordFullDisk | EndShortages | BeginUpload | PublishUpload | RemoveData | ReviseDataVersions
    | RecordInputSupport | RecordDamagedDisk | RecordLeftovers
    | RebootNodes | RebootTick | RebootSent | PowerSaveTick | SetSuspendExclusions
    | CreateStep | StepEnded | KillStep | UpdateStep | ExpireSteps | ChangeRegistry | AuditAdminRequest
    | AccountingAcked | DecayUsage | RecalculatePriorities | SetUsage | SetQuota | SuspendJob | GangTick | SuspendAcked
    | LeaseExpired | CloseLease | CreditFrozenTime | EndLeaseHold
    | SetReservation | DeleteReservation | ReservationTick
    | BurstBufferTick | BufferCallDone
    | ClaimFutureNode | SetCrontab | ScheduleCronJobs | ReceiveSiblingMessages | SiblingAcked | FederationTick
)  # fmt: skip

_encoder = encoding.make_encoder()
_decoder: msgspec.msgpack.Decoder[AnyCommand] = encoding.make_decoder(AnyCommand)


def build_receive_command(
    sibling: int, messages: list[tuple[int, InboundMessage]], now_s: int
) -> ReceiveSiblingMessages:
    """Build the command for a federation sibling's (sequence number, message) pairs.

    The script of each offered job is stored only once.
    """
    blobs: dict[str, bytes] = {}
    stripped: list[tuple[int, InboundMessage]] = []
    for sequence, message in messages:
        if isinstance(message, ReceivedOffer) and isinstance(message.job, SubmitJob):
            blobs |= message.job.blobs
            stripped.append((sequence, message.with_(job=message.job.with_(blobs={}))))
        else:
            stripped.append((sequence, message))
    return ReceiveSiblingMessages(sibling, tuple(stripped), blobs, now_s=now_s)


def get_blobs(command: AnyCommand) -> dict[str, bytes]:
    """Return the blobs (such as scripts and environments) that a command carries, by digest."""
    if isinstance(command, (SubmitJob, CreateStep, SetCrontab, ReceiveSiblingMessages, StorePackageChunk)):
        return command.blobs
    return {}


def encode(command: AnyCommand) -> bytes:
    """Serialize a command for the Raft log."""
    return _encoder.encode(command)


def decode(data: bytes) -> AnyCommand:
    """Deserialize a command from the Raft log.

    Raises `UnsupportedVersionError` if a newer release wrote it, and `msgspec.DecodeError` for other invalid data.
    """
    if not legacy_format.may_be_legacy(data):
        with contextlib.suppress(msgspec.ValidationError):
            return _decoder.decode(data)
    try:
        return _decoder.decode(legacy_format.convert_command(data))
    except msgspec.ValidationError as error:
        raise versions.UnsupportedVersionError(
            f"the Raft log contains data that this FLURM release does not recognize: {error}"
        ) from error
