"""Node, partition and switch records. See `flurm.core.records.cluster` for units."""

from typing import Self

import msgspec

from flurm.core.records.bits import EMPTY, Mask, coerce_mask_field
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, SleepState
from flurm.core.records.gres import GPU, Devices, Grants, parse_node_gres, sum_grants, usable_devices
from flurm.core.records.record import UNLIMITED, Record
from flurm.core.records.resources import NO_RESOURCES, Resources

NOBODY = 0xFFFFFFFE
"""The `reason_uid` when no user has set a reason."""
CREATED = "created"
"""The prefix of `Node.declared` for a node created by an administrator."""
UNKNOWN_DEFINITION = "untold"
"""The placeholder in `Node.declared` for an imported dynamic node, until its daemon reports the definition."""
OUT_OF_SERVICE = NodeFlag.DRAIN | NodeFlag.FAIL
"""Flags that keep new jobs off a node, whether or not it responds."""
_NOT_UP = NodeFlag.NO_RESPOND | NodeFlag.FAIL | NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.POWERING_UP
_OUT_OF_SERVICE_BITS = int(OUT_OF_SERVICE)


class NodeFacts(Record, frozen=True):
    """The hardware and software details that a node daemon reports about its host."""

    version: str = ""
    protocol_version: int = 0
    arch: str | None = None
    os: str | None = None
    cpus: int = 0
    boards: int = 1
    sockets: int = 1
    cores_per_socket: int = 1
    threads_per_core: int = 1
    real_memory_mib: int = 1
    tmp_disk_mib: int = 0
    boot_s: int = 0
    daemon_start_s: int = 0
    is_flurm: bool = False
    """Whether the daemon is flurmd. The first release does not report this."""
    confines: tuple[str, ...] = ()
    """The resources that flurmd constrains with cgroups: "devices", "memory"."""
    supervises_runs: bool = False
    """Whether the daemon implements fencing, stall detection and time limits. slurmd does not."""
    unpacks_code: bool = False
    """Whether the daemon implements --sync. False before machine version 7."""
    restores_copies: bool = False
    """Whether the daemon restores the copy of a job's directory. False without `Settings.has_lab_defaults`."""
    helper_features: tuple[str, ...] = ()
    active_helper_features: tuple[str, ...] = ()
    """The changeable features that the node's helper programs offer, and those that they report as active."""
    runs_images: bool = False
    runs_gpu_images: bool = False
    """Whether the node has a container runtime, and whether that can use its GPUs. False before machine version 7."""
    serves_tls: bool = False
    """Whether the daemon accepts TLS with a certificate from the cluster's CA. False before machine version 8."""
    places_inputs: bool = False
    """Whether the daemon takes `flurm continue`, and --from with a target, an array or --now. Only 0.5.0 reads it."""


class Reboot(Record, frozen=True):
    """A node reboot requested with `scontrol reboot`."""

    asap: bool = False
    """Whether the node was drained for the reboot."""
    next_state: str | None = None
    """Either "resume", "down", or None to keep the previous state."""
    issued_s: int = 0
    """When the reboot was issued; 0 while the node still has jobs."""
    is_delivered: bool = msgspec.field(default=False, name="told")
    """Whether the node has received the request."""
    action: str | None = None
    controller_program: str | None = None
    """The PowerAction that replaces RebootProgram, and its program if the controller runs it."""
    awaits_copies: bool = False
    """Whether it is issued only when the last files of the node's jobs have been copied."""
    is_forced: bool = False
    """Whether it does not await a copy that has a problem, or no machine to go to."""
    min_timeout_s: int = 0
    """How long the node may take to return, even if ResumeTimeout is shorter."""


class FeatureHelper(Record, frozen=True):
    """A program that reports and activates a changeable node feature."""

    feature: str
    program: str
    is_rebootless: bool = False
    nodes: str = ""
    """The host list of the nodes that use the program; empty for all nodes."""


class HelperSettings(Record, frozen=True):
    """The contents of helpers.conf."""

    helpers: tuple[FeatureHelper, ...] = ()
    mutually_exclusive: tuple[tuple[str, ...], ...] = ()
    allowed_users: tuple[str, ...] = ()
    """The users whose jobs may change features; empty for all users."""
    boot_time_s: int = 300
    exec_time_s: int = 10

    @property
    def features(self) -> frozenset[str]:
        """The names of all changeable features."""
        return frozenset(helper.feature for helper in self.helpers)

    def are_rebootless(self, features: tuple[str, ...]) -> bool:
        """Return whether there are features to activate and none of them needs a reboot."""
        return bool(features) and all(helper.is_rebootless for helper in self.helpers if helper.feature in features)


class JobBoot(Record, frozen=True):
    """A reboot or feature change that the jobs on a node wait for (`flurm.core.nodes.job_boots`)."""

    features: tuple[str, ...] = ()
    """The changeable features to activate."""
    issued_s: int = 0
    is_delivered: bool = False
    has_returned: bool = False
    program_run: int = 0
    """The ID of the RebootProgram run, if the controller runs it."""


class Node(Record, frozen=True):
    """A compute node: its configuration, reported hardware, state and allocated resources."""

    name: str
    index: int
    hostname: str = ""
    address: str = ""
    port: int = 6818
    cpus: int = 1
    boards: int = 1
    sockets: int = 1
    cores_per_socket: int = 1
    threads_per_core: int = 1
    real_memory_mib: int = 1
    tmp_disk_mib: int = 0
    weight: int = 1
    bcast_address: str | None = None
    """For display only. sbcast reads the address from its own slurm.conf."""
    cpu_bind: int = 0
    """The default task binding as Slurm's bit flags; 0 if unset."""
    features: tuple[str, ...] = ()
    active_features: tuple[str, ...] | None = None
    gres: str | None = None
    comment: str | None = None
    extra: str | None = None
    instance_id: str | None = None
    instance_type: str | None = None
    """The ID and type of the node's cloud instance."""
    declared: str | None = None
    """A dynamic node's definition, prefixed with CREATED if an administrator created it. None for a static node."""
    partitions: tuple[str, ...] = ()
    """The partitions that a dynamic node asks to join. They need not exist yet."""
    state: NodeState = NodeState.UNKNOWN
    flags: NodeFlag = NodeFlag.NONE
    reason: str | None = None
    reason_s: int = 0
    reason_uid: int = NOBODY
    resume_s: int = 0
    """When the node resumes automatically (ResumeAfter); 0 means never."""
    facts: NodeFacts | None = None
    last_busy_s: int = 0
    used_cores: Mask = EMPTY
    used: Resources = NO_RESOURCES
    jobs: tuple[int, ...] = ()
    completing_jobs: tuple[int, ...] = ()
    exclusive_job: int = 0
    """Id of the job that holds the whole node; 0: none."""
    shared_cores: Mask = EMPTY
    """The used cores whose jobs allow oversubscription."""
    owner: int | None = None
    """The uid that has exclusive use of the node while one of its user-exclusive jobs runs there."""
    lost: tuple[int, ...] = ()
    """Jobs removed when the node was set down.

    A launch may still be in flight, so no job starts here until the node confirms that each is gone and that it will
    reject older launches of it.
    """
    reboot: Reboot | None = None
    """The requested reboot, if any."""
    reported_gres: Devices | None = msgspec.field(default=None, name="found")
    """The GRES reported by the daemon. No GRES is allocated before that report."""
    used_gres: Grants = ()
    system_cores: Mask = EMPTY
    system_memory_mib: int = 0
    """Cores and memory reserved for system use."""
    sleep: SleepState = SleepState.AWAKE
    power_s: int = 0
    power_run: int = 0
    """The start time and program run ID of the last power-up or power-down (`flurm.core.nodes.power`)."""
    has_reported_address: bool = msgspec.field(default=False, name="has_told_address")
    """Whether the address comes from the daemon's registration and is cleared at power-down."""
    configured_address: tuple[str, str] | None = msgspec.field(default=None, name="usual_place")
    """The (address, hostname) to restore when a CLOUD node's instance ends. None if they were not overridden."""
    configured_state: str | None = msgspec.field(default=None, name="given_state")
    """The node's state in the last configuration read, or None if unknown."""
    stays_drained: bool = False
    """With INVALID_REG, whether the node is also drained for a reason that a valid registration does not clear."""
    job_boot: JobBoot | None = None
    topology: str | None = None
    """The node's `Topology=`, such as "fabric:leaf1,racks:b2". None leaves it where the topology file puts it."""
    configured_topology: str | None = None
    """The `Topology=` in slurm.conf, to which a static node returns when it powers down."""
    suspend_time_s: int | None = None
    """The node's own SuspendTime, which overrides those of its partitions and the cluster."""
    displaced_from: str | None = None
    """The node's `endpoint` at the time when another node registered there, until this one registers again."""
    occupied_gpus: tuple[int, ...] = ()
    """The indexes of the GPUs that are not allocated because something other than a job uses them."""
    unreleased_gpus: tuple[int, ...] = ()
    """The occupied GPUs on which the driver has not released the memory of a job that has ended."""

    def __post_init__(self) -> None:
        """Convert the node's core sets to `Mask` if they were given as plain integers."""
        if type(self.system_cores) is not Mask:
            coerce_mask_field(self, "system_cores")
        if type(self.used_cores) is not Mask:
            coerce_mask_field(self, "used_cores")
        if type(self.shared_cores) is not Mask:
            coerce_mask_field(self, "shared_cores")

    def without_reason(self) -> Self:
        """Return a copy with the reason, its time and its author cleared."""
        return self.with_(reason=None, reason_s=0, reason_uid=NOBODY)

    @property
    def cores(self) -> int:
        """The number of cores."""
        return self.cpus // self.cpus_per_core or 1

    @property
    def cpus_per_core(self) -> int:
        """The threads per core, or 1 if the configured CPU count equals the core count."""
        return 1 if self.cpus == self.sockets * self.cores_per_socket else self.threads_per_core or 1

    @property
    def job_cores(self) -> int:
        """The mask of the cores that can be allocated to jobs."""
        return (1 << self.cores) - 1 & ~self.system_cores

    @property
    def job_cpus(self) -> int:
        """The number of CPUs that can be allocated to jobs."""
        return self.cpus - self.system_cores.bit_count() * self.cpus_per_core

    @property
    def occupied_cpus(self) -> int:
        """The number of CPUs unavailable to new jobs, including idle threads of used cores under CR_CPU."""
        return max(self.used.cpus, self.used_cores.bit_count() * self.cpus_per_core) if self.used.cpus else 0

    @property
    def job_memory_mib(self) -> int:
        """The memory that can be allocated to jobs."""
        return max(0, self.real_memory_mib - self.system_memory_mib)

    @property
    def devices(self) -> Devices:
        """The configured GRES matched to detected devices, or all that flurmd detects if none is configured."""
        if not self.gres:
            return self.reported_gres if self.reported_gres and self.facts and self.facts.is_flurm else ()
        return (
            parse_node_gres(self.gres) if self.reported_gres is None else usable_devices(self.gres, self.reported_gres)
        )

    @property
    def unavailable_gres(self) -> Grants:
        """The GRES that jobs hold, and the occupied GPUs."""
        if not self.occupied_gpus:
            return self.used_gres
        occupied = (gpu.grant(1) for gpu in self.devices if gpu.name == GPU and gpu.index in self.occupied_gpus)
        return sum_grants((*self.used_gres, *occupied))

    @property
    def has_valid_gres(self) -> bool:
        """Whether GRES can be allocated: it was reported or the node is asleep, and INVALID_REG is unset."""
        return (self.reported_gres is not None or bool(self.sleep)) and not (
            self.flags and self.flags & NodeFlag.INVALID_REG
        )

    @property
    def total(self) -> Resources:
        """The node's total CPUs and memory."""
        return Resources(self.cpus, self.real_memory_mib)

    @property
    def endpoint(self) -> str:
        """The `host:port` at which the controller contacts the node's daemon."""
        return f"{self.address or self.hostname or self.name}:{self.port}"

    @property
    def is_displaced(self) -> bool:
        """Whether another node has taken over this node's address, so that no RPC can reach it."""
        return self.displaced_from is not None and self.displaced_from == self.endpoint

    @property
    def lacks_supervision(self) -> bool:
        """Whether the node is known to run a daemon that cannot fence jobs or detect stalls."""
        return self.facts is not None and not self.facts.supervises_runs

    @property
    def image_support(self) -> tuple[bool, bool]:
        """Whether the node runs container images without and with GPUs. One that has never registered is assumed to."""
        return (True, True) if self.facts is None else (self.facts.runs_images, self.facts.runs_gpu_images)

    @property
    def is_booting_for_job(self) -> bool:
        """Whether the node was asked to reboot for a job and has not returned, so that it need not respond."""
        return self.job_boot is not None and self.job_boot.issued_s > 0 and not self.job_boot.has_returned

    @property
    def is_restored(self) -> bool:
        """Whether the node was restored from a backup and has not registered since."""
        return self.state is NodeState.UNKNOWN and self.facts is not None

    @property
    def is_up(self) -> bool:
        """Whether the node responds and can run jobs."""
        return self.state is NodeState.IDLE and not (self.flags and self.flags & _NOT_UP)

    @property
    def is_out_of_service(self) -> bool:
        """Whether the node is down, drained or failing."""
        return self.state is NodeState.DOWN or bool(self.flags & OUT_OF_SERVICE)

    @property
    def is_powered_off(self) -> bool:
        """Whether the node is powered down or powering down, so that no RPCs are sent to it."""
        return self.sleep is SleepState.ASLEEP or bool(self.flags and self.flags & NodeFlag.POWERING_DOWN)

    @property
    def is_unexpectedly_down(self) -> bool:
        """Whether the node is not up for a reason other than power saving."""
        return not self.is_up and not (self.state is NodeState.IDLE and (self.sleep or self.is_powered_off))

    @property
    def is_schedulable(self) -> bool:
        """Whether new jobs may start on the node, after powering it up if necessary."""
        if self.sleep:
            return self.state is NodeState.IDLE and not int(self.flags) & _OUT_OF_SERVICE_BITS
        return self.is_up and not (self.flags and self.flags & NodeFlag.DRAIN) and not self.lost

    @property
    def display_state(self) -> NodeState:
        """The state that clients see, with ALLOCATED and MIXED derived from CPU usage."""
        if self.state is not NodeState.IDLE or not self.used.cpus:
            return self.state
        return NodeState.ALLOCATED if self.exclusive_job or self.occupied_cpus >= self.job_cpus else NodeState.MIXED


class Partition(Record, frozen=True):
    """One partition (slurm.conf(5), PARTITION CONFIGURATION)."""

    name: str
    nodes: str = ""
    node_mask: Mask = EMPTY
    state: PartitionState = PartitionState.UP
    is_default: bool = False
    max_time_min: int = UNLIMITED
    default_time_min: int | None = None
    min_nodes: int = 0
    max_nodes: int = UNLIMITED
    priority_tier: int = 1
    priority_job_factor: int = 1
    default_memory_per_cpu_mib: int | None = None
    default_memory_per_node_mib: int | None = None
    max_memory_per_cpu_mib: int | None = None
    max_memory_per_node_mib: int | None = None
    max_cpus_per_node: int = UNLIMITED
    max_cpus_per_socket: int = UNLIMITED
    over_subscribe: str = "NO"
    """NO, YES, EXCLUSIVE or FORCE."""
    max_share: int = 1
    exclusive_user: bool = False
    hidden: bool = False
    root_only: bool = False
    disable_root_jobs: bool = False
    requires_reservation: bool = False
    least_loaded: bool = False
    cpu_bind: int = 0
    """The default task binding. `Node.cpu_bind` takes precedence."""
    grace_time_s: int = 0
    over_time_limit_min: int | None = None
    preempt_mode: str | None = None
    allow_accounts: str | None = None
    deny_accounts: str | None = None
    allow_groups: str | None = None
    allow_qos: str | None = None
    deny_qos: str | None = None
    qos: str | None = None
    alternate: str | None = None
    allow_alloc_nodes: str | None = None
    billing_weights: str | None = None
    max_jobs_per_user: int | None = None
    features_required: tuple[str, ...] = ()
    dynamic_features: tuple[str, ...] = ()
    """Dynamic nodes with one of these features belong to it as well (NodeSet=... Feature=...)."""
    node_sets: tuple[str, ...] = ()
    """The names of the node sets that define the partition's nodes, for display only."""
    cpus_per_gpu: int = 0
    memory_per_gpu_mib: int = 0
    """Per-GPU defaults for jobs; 0 uses the cluster setting."""
    suspend_time_s: int | None = None
    suspend_timeout_s: int | None = None
    resume_timeout_s: int | None = None
    """For these three fields, None uses the cluster setting."""
    powers_down_on_idle: bool = False
    topology: str | None = None
    """The name of the topology that the partition's jobs use. None selects the cluster's default."""
    exclusive_topo: bool = False
    """Whether each job gets whole nodes, and under topology/block has its base blocks to itself."""

    def __post_init__(self) -> None:
        """Convert `node_mask` to a `Mask` if it was given as a plain integer."""
        if type(self.node_mask) is not Mask:
            coerce_mask_field(self, "node_mask")

    def implicit_time_limit_min(self, takes_max_time: bool) -> int:
        """Return the time limit for a job that requests none: DefaultTime, or else MaxTime.

        With `takes_max_time`, DefaultTime is ignored.
        """
        return self.max_time_min if takes_max_time or self.default_time_min is None else self.default_time_min

    @property
    def accepts_jobs(self) -> bool:
        """Whether jobs may be submitted to the partition."""
        return self.state in (PartitionState.UP, PartitionState.DOWN)

    @property
    def allows_oversubscribe(self) -> bool:
        """Whether jobs may share cores (OverSubscribe=YES or FORCE)."""
        return self.over_subscribe.upper() in ("YES", "FORCE")

    @property
    def starts_jobs(self) -> bool:
        """Whether the partition's state allows jobs to start."""
        return self.state in (PartitionState.UP, PartitionState.DRAIN)


class Switch(Record, frozen=True):
    """A network switch from topology.conf(5), with its child nodes or child switches."""

    name: str
    level: int = 0
    """0 for a leaf switch."""
    nodes: str = ""
    """For a leaf switch, the node list as written in the file."""
    switches: str | None = None
    link_speed: int = 1
    block_size: int = 0
    """With topology/block, the size in nodes of this block or aggregate of blocks."""
