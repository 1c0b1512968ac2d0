"""The cluster state: immutable tables of immutable records, such as jobs, nodes and triggers.

A `Cluster` is a single value. Each change creates a new one that shares all unchanged data, so readers need no lock and
taking a snapshot is free.

Times are whole seconds since the epoch, memory is in MiB, time limits are in minutes, and None means unset. Node and
core sets are integer bitmasks: bit i is the node with index i, or core i of a node.
"""

from typing import Any

import msgspec
from immutables import Map

from flurm.core.effects import Reply
from flurm.core.records.array_index import ArrayIndex
from flurm.core.records.bits import bit_indexes
from flurm.core.records.burst_buffer import BufferPools, BurstBufferSettings
from flurm.core.records.copies import CopyCount
from flurm.core.records.crontabs import Crontab
from flurm.core.records.dependency_index import DependencyTarget
from flurm.core.records.fault_tolerance import RunLease
from flurm.core.records.federation import Membership
from flurm.core.records.federation_messages import LockRequest, OutboxEntry, RemoteDependencies, SiblingChannel
from flurm.core.records.jobs import HIGHEST_PRIORITY, Job, ProgramRun
from flurm.core.records.mcs import Mcs
from flurm.core.records.node_health import Avoidance, NodeFailure, Quarantine, QuarantineSettings
from flurm.core.records.nodes import HelperSettings, Node, Partition, Switch
from flurm.core.records.notifications import Destination
from flurm.core.records.personal_credentials import PersonalCredential
from flurm.core.records.power import PowerSaving, RecentPowerRuns
from flurm.core.records.record import Index, Record
from flurm.core.records.registry import INITIAL_REGISTRY, Registry
from flurm.core.records.reservations import Reservation
from flurm.core.records.rollout import Rollout
from flurm.core.records.scheduling import LimitKey, PriorityState, SchedulingSettings, SubmittedCount
from flurm.core.records.singleton_index import SingletonIndex
from flurm.core.records.steps import JobSteps
from flurm.core.records.storage import DataVersion, Shortage
from flurm.core.records.topology import Topology
from flurm.core.records.triggers import Trigger, TriggerEvents
from flurm.core.records.users import UserDirectory

DEFAULT_JOB_RETENTION_S = 7 * 86400


class Settings(Record, frozen=True):
    """The configuration settings that affect how commands are applied."""

    cluster_name: str = "cluster"
    slurm_user_id: int = 0
    first_job_id: int = 1
    max_job_id: int = 0x03FF0000
    max_job_count: int = 100_000
    max_array_size: int = 1001
    max_node_count: int = 0
    """Maximum number of nodes, including dynamic ones; 0 allows only the configured number."""
    min_job_age_s: int = 300
    kill_wait_s: int = 30
    requeue_delay_s: int = 121
    """Delay before a requeued job can start. Nodes reject its new credential until the old one is purged."""
    over_time_limit_min: int = 0
    nodes_enforce_time_limits: bool = False
    """Whether nodes also enforce the time limits of jobs that have no fault tolerance options."""
    accounts_output_positions: bool = False
    """Whether such jobs also get a SystemComment in accounting if their runs share an output file."""
    enforce_part_limits: str = "NO"
    """NO, ANY or ALL."""
    job_requeue: bool = True
    max_launch_failures: int = 5
    """A job is held after this many failed launches."""
    requeue_exit: tuple[int, ...] = ()
    """Exit codes that requeue a job."""
    requeue_exit_hold: tuple[int, ...] = ()
    """Exit codes that requeue and hold a job."""
    default_memory_per_cpu_mib: int | None = None
    default_memory_per_node_mib: int | None = None
    max_memory_per_cpu_mib: int | None = None
    max_memory_per_node_mib: int | None = None
    memory_is_consumed: bool = True
    least_loaded: bool = False
    """Whether all partitions prefer the nodes with the most free CPUs."""
    kill_invalid_dependency: bool = False
    singletons_are_local: bool = False
    """Whether singleton dependencies ignore jobs on federation siblings."""
    return_to_service: int = 1
    priority_type: str = "basic"
    user_may_top: bool = False
    licenses: str | None = None
    """The configured licenses in slurm.conf syntax; see `flurm.core.select.licenses`."""
    switches: tuple[Switch, ...] = ()
    """In topology.conf order. Empty for a flat topology."""
    newer_fields: tuple[str, ...] = ()
    """The fields of nodes and partitions that the configuration sets, but that machine version 5 does not know."""
    prolog_slurmctld: tuple[str, ...] = ()
    epilog_slurmctld: tuple[str, ...] = ()
    prolog_limit_s: int = 0
    """Timeout for PrologSlurmctld; 0 means no limit."""
    epilog_limit_s: int = 0
    mail_program: str | None = None
    resume_timeout_s: int = 60
    """Maximum time for a node to come up after a reboot or power-up request."""
    reboot_program: str | None = None
    """The program that the controller runs with SlurmctldParameters=reboot_from_controller."""
    user_triggers: bool = False
    """Whether users may set triggers (SlurmctldParameters=allow_user_triggers)."""
    cpus_per_gpu: int = 0
    memory_per_gpu_mib: int = 0
    selection: tuple[str, ...] = ()
    """The SelectTypeParameters options that control core allocation; see `flurm.core.select.demand`."""
    allows_spec_resources: bool = msgspec.field(default=False, name="jobs_may_spare_cores")
    keeps_partitions: bool = False
    keeps_partition_states: bool = False
    """Whether partitions and their states survive a reconfiguration (ReconfigFlags)."""
    power: PowerSaving | None = None
    buffers: BurstBufferSettings | None = None
    awaits_prologs: bool = False
    """Whether a job is ready only after all its nodes report that the Prolog has finished."""
    prolog_repeats_from: int = 0
    """A slurmd below this protocol version may skip the Prolog for a job that it ran just before."""
    users_delete_reservations: bool = False
    """Whether all reservations behave as if they had the USER_DELETE flag."""
    jobs_may_shrink: bool = True
    takes_any_constraint: bool = False
    takes_any_preference: bool = False
    takes_any_license_count: bool = False
    """Whether a job may require or prefer features that no node has yet, or request more licenses than exist."""
    mcs: Mcs | None = None
    """None without an MCSPlugin, and before machine version 3."""
    quarantine: QuarantineSettings | None = None
    """None if quarantine is off, and before machine version 5."""
    fence_lease_s: int = 10
    shared_gres_least_loaded: bool = False
    """Whether shards and MPS come from the least loaded GPU (LL_SHARED_GRES)."""
    shared_gres_spans_gpus: bool = False
    """Whether a job's shards or MPS on a node may come from several GPUs (MULTIPLE_SHARING_GRES_PJ)."""
    packs_serial_at_end: bool = False
    has_extra_constraints: bool = False
    can_reboot: bool = False
    """Whether RebootProgram is set. These three settings are off before machine version 6."""
    feature_helpers: HelperSettings | None = None
    """None without node_features/helpers, and before machine version 6."""
    topologies: tuple[Topology, ...] = ()
    """The named topologies, default first. They replace `switches`; see `flurm.core.select.topologies`."""
    proportional_defaults: bool = False
    """Whether `flurm.core.select.proportional` applies. It is off before machine version 7."""
    architecture_features: bool = False
    """Whether `flurm.core.nodes.architecture` applies. It is off before machine version 7."""
    max_job_share: float = 1.0
    """The fraction of the job records that other users leave free which one user may have."""
    retries_keeping_priority: int | None = None
    """After this many retries for its own faults, a job goes to the back of the queue. None means never."""
    fair_sharing: bool = False
    """Whether `flurm.core.jobs.fair_sharing` and `flurm.core.policy.quotas` apply. It is off before version 7."""
    job_retention_s: int | None = 0
    """None leaves it to `Cluster.job_retention_s`. It is 0 before machine version 7."""
    has_lab_defaults: bool = False
    """Whether the cluster has no slurm.conf. It is false before machine version 8."""
    share_gpus_between_users: bool = False
    room_for_cpu_jobs: bool = False
    """Whether `flurm.core.select.proportional` leaves room beside GPU jobs. Both are off before version 8."""


class AccountingSettings(Record, frozen=True):
    """The accounting configuration."""

    backend: str = msgspec.field(default="nobody", name="keeper")
    """The accounting storage backend: "controllers", "daemon" or "nobody"."""
    is_configured: bool = msgspec.field(default=False, name="is_named")
    """Whether slurm.conf declares accounting. Only then do jobs show accounts that they did not request."""
    enforced: tuple[str, ...] = ()
    stored: tuple[str, ...] = ()
    """The options of AccountingStorageEnforce (including implied ones) and of AccountingStoreFlags."""
    tracks_wckeys: bool = False
    has_extern_steps: bool = False
    tracked: tuple[str, ...] = ()
    """TRES tracked in addition to the standard ones."""

    @property
    def enforces_limits(self) -> bool:
        """Whether association and QOS limits are enforced."""
        return "limits" in self.enforced


class JoinToken(Record, frozen=True):
    """Metadata of a node join token. The token itself is not stored."""

    id: str
    created_s: int
    expires_s: int
    uses: int
    """How many more nodes may join with it."""
    joined: tuple[str, ...] = ()
    """The nodes that have joined with it."""


def format_host_id(role: str, name: str) -> str:
    """Return the key of a host in `Cluster.hosts`."""
    return f"{role}/{name}"


class EnrolledHost(Record, frozen=True):
    """The public half of the credential of a host in a joined cluster."""

    role: str
    name: str
    address: str
    enrolled_s: int
    public_key: bytes
    key_id: str
    """Identifies the MUNGE key that the host was last given."""
    sealed_keys: bytes = b""
    """The keys of the latest rotation, encrypted to this host."""
    is_automatic: bool = False
    """Whether this host runs jobs, and a controller only while it is needed as a voter (`flurm.raft.placement`)."""
    is_leaving: bool = False
    """Whether this automatic host must give up its vote. Its `public_key` is empty once it has been removed."""
    has_fixed_keys: bool = False
    """Whether this host cannot replace its key files, and is enrolled only because it is automatic."""

    @property
    def id(self) -> str:
        """The host's key in `Cluster.hosts`."""
        return format_host_id(self.role, self.name)


class KeyRotation(Record, frozen=True):
    """A replacement of the cluster's keys. All hosts install the new ones at `switch_s`."""

    old_key_id: str
    key_id: str
    start_s: int
    switch_s: int
    end_s: int
    """When the old MUNGE key is no longer accepted, and the new one is no longer handed out."""
    replaces_ca: bool = False

    def is_running(self, now_s: float) -> bool:
        """Return whether hosts are still fetching or installing the keys. A clock that was set far back ends that."""
        return self.start_s - 60 <= now_s < self.end_s


class RevokedLogins(Record, frozen=True):
    """A user's revoked web UI login tokens.

    `tokens` lists single tokens by issue and expiry time. All tokens issued up to `issued_until_s` are also revoked.
    """

    tokens: tuple[tuple[int, int], ...] = ()
    issued_until_s: int = msgspec.field(default=-1, name="made_until_s")


class ConfigRevision(Record, frozen=True):
    """One version of the managed cluster settings, as flurm.toml text, with its author and time."""

    number: int
    text: str
    user_id: int = 0
    author: str = ""
    time_s: int = 0
    summary: str = ""


class Cluster(Record, frozen=True):
    """The complete cluster state. `version` increases by one with each applied command.

    To add a table, add a field here. Snapshots contain all fields except those marked `Index`, which
    `tables.rebuild_indexes` derives.
    """

    settings: Settings = Settings()
    jobs: Map[int, Job] = Map()
    steps: Map[int, JobSteps] = Map()
    """Job steps by job ID."""
    nodes: Map[str, Node] = Map()
    node_order: tuple[str, ...] = ()
    """Node names by index."""
    partitions: Map[str, Partition] = Map()
    pending: Index[Map[int, int]] = Map()
    """Submit time by pending job ID, so that the scheduler can skip other jobs."""
    active: Index[Map[int, int]] = Map()
    """IDs of running, suspended and completing jobs, each with the earliest time at which its deadlines need checking
    (0 if suspended).
    """
    ended: Index[Map[int, int]] = Map()
    """End time by finished job ID, until the job is purged."""
    timed: Index[Map[int, int]] = Map()
    """IDs of pending jobs that the passage of time alone can affect."""
    dependent: Index[Map[int, int]] = Map()
    """Number of dependencies by pending job ID, for jobs that have any."""
    conditions: Index[int] = 0
    """The total number of dependencies of pending jobs."""
    planned: Index[Map[int, int]] = Map()
    """IDs of pending jobs that have `planned_nodes`."""
    dependents_by_target: Index[Map[DependencyTarget, Map[int, int]]] = msgspec.field(default=Map(), name="awaited")
    """Dependent job IDs by dependency target (`flurm.core.records.dependency_index`)."""
    singleton_index: Index[SingletonIndex] = msgspec.field(default=Map(), name="namesakes")
    """IDs of pending and active jobs by user and job name (`flurm.core.records.singleton_index`)."""
    changed_targets: Index[Map[DependencyTarget, int]] = msgspec.field(default=Map(), name="stirred")
    """Dependency targets changed by the current command. Empty between commands."""
    changed_components: Index[tuple[int, ...]] = msgspec.field(default=(), name="moved_parts")
    """Heterogeneous job components whose state the current command has changed."""
    changed_buffers: Index[tuple[int, ...]] = msgspec.field(default=(), name="moved_buffers")
    """Jobs with a burst buffer that the current command has updated."""
    failed_arrays: Index[tuple[int, ...]] = ()
    """Arrays that the current command has brought to their --max-failures."""
    text_sizes: Map[int, int] = msgspec.field(default=Map(), name="bulky")
    """Text size in characters by job ID, for large jobs (`flurm.core.records.text_budget`)."""
    arrays: Index[Map[int, ArrayIndex]] = Map()
    """The records of each array, by array job id."""
    tasks_without_record: Index[int] = 0
    """The number of pending array tasks in meta records, not counting the first task of each record."""
    jobs_by_user: Index[Map[int, int]] = Map()
    """The number of job records and array tasks without a record, by uid. Empty if `max_job_share` is 1."""
    fingerprint: str = ""
    """The fingerprint of the last applied configuration."""
    configured_s: int = 0
    """When that configuration was applied."""
    config_history: tuple[ConfigRevision, ...] = ()
    """The latest revisions of the managed configuration, oldest first."""
    is_upgraded: bool = False
    """Whether jobs were submitted before machine version 7."""
    next_job_id: int = 1
    next_priority: int = HIGHEST_PRIORITY
    version: int = 0
    daemons_version: int = 0
    """Incremented when `directory`, `Node.lacks_supervision` or `image_support` changes which nodes jobs can use."""
    shape_version: int = 0
    """Increases when the node configuration changes."""
    jobs_changed_s: int = 0
    nodes_changed_s: int = 0
    partitions_changed_s: int = 0
    closed: str | None = None
    """The reason that submissions are disabled (`flurm drain`), or None if they are enabled."""
    replies: Map[str, Reply] = msgspec.field(default=Map(), name="answers")
    """Recent replies by request ID, for deduplication (`flurm.core.request_dedup`)."""
    reply_order: Map[int, str] = msgspec.field(default=Map(), name="answered")
    """The request IDs of those replies by sequence number."""
    reply_times_s: Map[int, int] = msgspec.field(default=Map(), name="answered_s")
    """Reply times for some of those sequence numbers."""
    reply_count: int = msgspec.field(default=0, name="answers_given")
    join_tokens: Map[str, JoinToken] = Map()
    """Join tokens by ID. Expired tokens are removed when a new one is created."""
    hosts: Map[str, EnrolledHost] = Map()
    """The credentials of a joined cluster's hosts (`flurm.core.nodes.host_credentials`)."""
    key_rotation: KeyRotation | None = None
    """The latest replacement of the cluster's keys."""
    revoked_logins: Map[int, RevokedLogins] = msgspec.field(default=Map(), name="ended_logins")
    """Revoked logins by uid (`flurm.core.logins`)."""
    destinations: Map[int, tuple[Destination, ...]] = Map()
    """Notification destinations by uid (`flurm.core.destinations`)."""
    personal_credentials: Map[str, PersonalCredential] = Map()
    """Users' credentials and one-time codes by digest (`flurm.core.personal_credentials`)."""
    programs: Map[int, ProgramRun] = Map()
    """Programs that are queued or running on the leader (`flurm.core.scripts.prolog_epilog`)."""
    mails: Index[Map[int, int]] = Map()
    """The number of mail runs in `programs`, by the job owner's uid."""
    next_program: int = 1
    triggers: Map[int, Trigger] = Map()
    next_trigger: int = 1
    trigger_events: TriggerEvents | None = None
    """Events since triggers were last evaluated. Recorded only while triggers exist."""
    rebooting: Index[Map[str, int]] = Map()
    """Nodes with a reboot pending or in progress."""
    resumed: RecentPowerRuns = ()
    suspended: RecentPowerRuns = ()
    """Recent power operations that count against ResumeRate and SuspendRate."""
    pools: BufferPools = BufferPools()
    buffers: Map[int, int] = Map()
    """Creation time by job ID, for burst buffers that are not yet complete (`flurm.core.burst_buffer`)."""
    accounting: AccountingSettings = AccountingSettings()
    own_registry: Registry = INITIAL_REGISTRY
    copied_registry: Registry = Registry()
    """This cluster's copy of the relevant part of the accounting daemon's registry."""
    license_deficits: Map[str, int] = Map()
    """How much of this cluster's share of each remote license others were using at the last count."""
    usage: Map[int, dict[int, float]] = Map()
    qos_usage: Map[int, dict[int, float]] = Map()
    """TRES-seconds used, by association ID and by QOS ID (`flurm.core.policy.usage`)."""
    submitted: Index[Map[LimitKey, SubmittedCount]] = Map()
    """Unfinished job counts by limit key, with partitions joined by commas. Empty unless limits are enforced."""
    scheduling: SchedulingSettings = SchedulingSettings()
    priority_state: PriorityState = msgspec.field(default=PriorityState(), name="ranking")
    reservations: Map[str, Reservation] = Map()
    next_reservation: int = 1
    limits_version: int = msgspec.field(default=0, name="terms_version")
    """Increases when an earlier scheduling plan could violate a reservation or a limit."""
    crontabs: Map[int, Crontab] = Map()
    """Crontabs by uid."""
    leases: Map[int, RunLease] = Map()
    """The leases of fenced runs by job ID. A job stays COMPLETING for as long as its ended run is listed."""
    lease_hold_s: int = 0
    """After the restore of a backup, the duration of the leases that must expire before any is granted."""
    federation: Membership | None = None
    """Derived from the registry (`flurm.core.federation`). If None, the next five fields are empty."""
    sibling_channels: Map[int, SiblingChannel] = msgspec.field(default=Map(), name="lines")
    """Message channel state by sibling cluster ID."""
    sibling_outbox: Map[int, OutboxEntry] = msgspec.field(default=Map(), name="letters")
    last_sibling_message: int = msgspec.field(default=0, name="last_letter")
    lock_requests: Map[int, LockRequest] = msgspec.field(default=Map(), name="claims")
    remote_dependencies: Map[int, RemoteDependencies] = msgspec.field(default=Map(), name="watches")
    """This table and `lock_requests` are keyed by the ID of a sibling's job."""
    imported_s: int = 0
    """Jobs submitted up to this time were imported from slurmctld."""
    reported_index: int = 0
    """The accounting daemon has received all events up to this log index."""
    touched: Index[tuple[Any, ...] | None] = None
    """A linked list of changed job IDs and node names, newest first, while `flurm.core.change_set` tracks a command."""
    machine_version: int = 1
    """The state machine version that determines how commands are applied (`flurm.core.versions`)."""
    node_failures: Map[str, tuple[NodeFailure, ...]] = Map()
    """The runs that recently failed on each node, oldest first (`flurm.core.nodes.health.failures`)."""
    avoided_nodes: Map[int, tuple[Avoidance, ...]] = Map()
    """The nodes that each uid's jobs avoid or have recently avoided."""
    quarantines: Map[str, Quarantine] = Map()
    """The latest quarantine by node name."""
    copy_counts: Map[str, CopyCount] = Map()
    """How many jobs of each node have a second copy of their files (`flurm.core.jobs.copies`)."""
    data_versions: Map[str, DataVersion] = Map()
    """The versions of all data sets, by ID (`flurm.core.storage.data_sets`)."""
    removed_data: Map[str, tuple[tuple[str, int], ...]] = Map()
    """Each owner's removed data sets with their last version numbers. That of the name "" applies to all."""
    damaged_disks: Map[str, str] = Map()
    """The damage that each node has recently found in its stored files (`flurm.core.storage.damaged_disks`)."""
    damaged_controllers: Map[str, tuple[str, int]] = Map()
    """The damage that each controller has found in its code snapshots, and the time until which it is shown."""
    input_nodes: Map[str, int] = Map()
    """The nodes that can fetch inputs, each with the start time of the daemon that has shown that by a report."""
    shortages: Map[int, tuple[Shortage, ...]] = Map()
    """The full disks that keep each uid's jobs off nodes (`flurm.core.storage.full_disks`)."""
    rollout: Rollout | None = None
    """The latest upgrade of all hosts with a package (`flurm.core.nodes.rollout`)."""
    leftovers: Map[str, str] = Map()
    """A description of the files that ended jobs left in each node's /dev/shm. Empty before machine version 10."""
    directory: UserDirectory | None = None
    """The users of a joined cluster by name (`flurm.core.users`), or None if users are only uids."""

    @property
    def job_retention_s(self) -> int:
        """How long after its end the history keeps a purged job. An upgraded cluster has to ask for that."""
        if self.settings.job_retention_s is not None:
            return self.settings.job_retention_s
        return 0 if self.is_upgraded else DEFAULT_JOB_RETENTION_S

    @property
    def registry(self) -> Registry:
        """The accounts, users and QOS in effect: the accounting daemon's if one is used, else the local."""
        return self.copied_registry if self.accounting.backend == "daemon" else self.own_registry

    def touched_with(self, key: int | str) -> tuple[Any, ...] | None:
        """Return the linked list of records that the current command wrote, plus a job ID or node name.

        The result is None if changes are not being tracked.
        """
        return None if self.touched is None else (key, self.touched)

    def active_jobs(self) -> list[Job]:
        """Return the jobs that hold resources, sorted by ID."""
        return list(map(self.jobs.__getitem__, sorted(self.active)))

    def components_of(self, job: Job) -> list[Job]:
        """Return the remaining components of a heterogeneous job, or `[job]` for an ordinary job."""
        return [
            other
            for other in map(self.jobs.get, job.het_components)
            if other and other.het_components == job.het_components
        ] or [job]

    def node_at(self, index: int) -> Node:
        """Return the node with this index."""
        return self.nodes[self.node_order[index]]

    def nodes_in(self, mask: int) -> list[Node]:
        """Return the nodes in a mask, in index order."""
        return [self.node_at(index) for index in bit_indexes(mask)]

    def names_in(self, mask: int) -> list[str]:
        """Return the names of the nodes in a mask, in index order."""
        return [self.node_order[index] for index in bit_indexes(mask)]

    def names_by_share(self, job: Job) -> list[str] | tuple[str, ...]:
        """Return a job's node names in the order of its allocation's per-node entries, for output.

        If some nodes no longer exist, fall back to `job.node_names`, which has the batch host first and keeps the order
        from the job's start.
        """
        if job.allocation is None or not 1 < len(job.node_names) == len(job.allocation.shares):
            return job.node_names
        return [self.node_order[share.node] for share in job.allocation.shares]

    def mask_of(self, names: list[str] | tuple[str, ...]) -> int:
        """Return the mask of the named nodes. Raises KeyError for an unknown name."""
        mask = 0
        for name in names:
            mask |= 1 << self.nodes[name].index
        return mask
