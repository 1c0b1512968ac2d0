"""What a node, a partition and a switch are. See `flurm.core.records.cluster`."""

from typing import Self

from flurm.core.records.bits import EMPTY, Mask, keep_mask
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState, Sleep
from flurm.core.records.gres import Devices, Grants, declared, in_service
from flurm.core.records.record import UNLIMITED, Record
from flurm.core.records.resources import NOTHING, Resources

NOBODY = 0xFFFFFFFE
"""In the place of the user who has given a reason."""
CREATED = "created"
"""How `Node.declared` begins where an administrator has created the node."""
UNTOLD = "untold"
"""Stands there for the line with which an imported node has joined slurmctld, until its daemon says it."""
TAKEN_OUT = NodeFlag.DRAIN | NodeFlag.FAIL
"""What keeps new jobs from a node, whether it answers or not."""
_AWAY = NodeFlag.NO_RESPOND | NodeFlag.FAIL | NodeFlag.POWERED_DOWN | NodeFlag.POWERING_DOWN | NodeFlag.POWERING_UP
_UNFIT = int(TAKEN_OUT)


class NodeFacts(Record, frozen=True):
    """What a node daemon says about its machine."""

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
    """Whether the daemon is FLURM's own; one of the first release does not say so."""
    confines: tuple[str, ...] = ()
    """What such a one enforces by control groups: "devices", "memory"."""


class Reboot(Record, frozen=True):
    """A reboot that an administrator asked for (scontrol(1), reboot)."""

    asap: bool = False
    """The node was drained for it."""
    next_state: str | None = None
    """"resume", "down", or as it was before."""
    issued_s: int = 0
    """When the node was told; 0: it still has jobs."""
    told: bool = False
    """Whether the node has heard of it."""


class Node(Record, frozen=True):
    """One node: what is configured, what it said of itself, what runs on it."""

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
    """Only shown: sbcast has it from its own slurm.conf."""
    cpu_bind: int = 0
    """What tasks are bound to whose step does not say, in Slurm's bits; 0: nothing is said."""
    features: tuple[str, ...] = ()
    active_features: tuple[str, ...] | None = None
    gres: str | None = None
    comment: str | None = None
    extra: str | None = None
    instance_id: str | None = None
    instance_type: str | None = None
    """Of the cloud's machine that it is."""
    declared: str | None = None
    """The line with which a dynamic node joined, after CREATED if it was; None: the configuration names it."""
    partitions: tuple[str, ...] = ()
    """Where a dynamic node says that it belongs, whether or not there are such partitions yet."""
    state: NodeState = NodeState.UNKNOWN
    flags: NodeFlag = NodeFlag.NONE
    reason: str | None = None
    reason_s: int = 0
    reason_uid: int = NOBODY
    resume_s: int = 0
    """When it is resumed without anybody's doing (ResumeAfter); 0: never."""
    facts: NodeFacts | None = None
    last_busy_s: int = 0
    used_cores: Mask = EMPTY
    used: Resources = NOTHING
    jobs: tuple[int, ...] = ()
    completing_jobs: tuple[int, ...] = ()
    exclusive_job: int = 0
    """Id of the job that holds the whole node; 0: none."""
    shared_cores: Mask = EMPTY
    """Those of its used cores whose jobs have them in common with others."""
    owner: int | None = None
    """The user whose jobs alone it takes, as long as one runs there that wants it so."""
    lost: tuple[int, ...] = ()
    """Jobs that were taken from it when it was set down. A launch of one may still be on its way there, so nothing
    starts on the node until it has said of each that it is gone, and will take no older launch of it."""
    reboot: Reboot | None = None
    """What is to become of it when it has been rebooted; None: it is not to be."""
    found: Devices | None = None
    """Generic resources as its daemon has told them; none is given out before it has."""
    used_gres: Grants = ()
    system_cores: Mask = EMPTY
    system_memory_mib: int = 0
    """These are no job's."""
    sleep: Sleep = Sleep.AWAKE
    power_s: int = 0
    power_run: int = 0
    """When it last began to power up or down, and the number of the program for that (flurm.core.nodes.power)."""
    has_told_address: bool = False
    """Its address is where its daemon has registered from, and goes when it is powered down."""
    usual_place: tuple[str, str] | None = None
    """Address and host name that a CLOUD node has again when its instance is ended; None: it was given no others."""
    given_state: str | None = None
    """The state that the configuration gave it when that was last read; None: not known."""
    stays_drained: bool = False
    """With INVALID_REG: whether it is drained for something else as well, which a valid registration does not end."""

    def __post_init__(self) -> None:
        if type(self.system_cores) is not Mask:
            keep_mask(self, "system_cores")
        if type(self.used_cores) is not Mask:
            keep_mask(self, "used_cores")
        if type(self.shared_cores) is not Mask:
            keep_mask(self, "shared_cores")

    def without_reason(self) -> Self:
        """The node with no reason, and nobody who gave one."""
        return self.with_(reason=None, reason_s=0, reason_uid=NOBODY)

    @property
    def cores(self) -> int:
        """How many it has."""
        return self.cpus // self.cpus_per_core or 1

    @property
    def cpus_per_core(self) -> int:
        """Its threads, unless its CPUs are said to be its cores."""
        return 1 if self.cpus == self.sockets * self.cores_per_socket else self.threads_per_core or 1

    @property
    def job_cores(self) -> int:
        """The cores that jobs are given out of."""
        return (1 << self.cores) - 1 & ~self.system_cores

    @property
    def job_cpus(self) -> int:
        """Their CPUs."""
        return self.cpus - self.system_cores.bit_count() * self.cpus_per_core

    @property
    def taken_cpus(self) -> int:
        """Those that no further job gets: under CR_CPU also the other threads of a job's cores."""
        return max(self.used.cpus, self.used_cores.bit_count() * self.cpus_per_core) if self.used.cpus else 0

    @property
    def job_memory_mib(self) -> int:
        """The memory that jobs are given out of."""
        return max(0, self.real_memory_mib - self.system_memory_mib)

    @property
    def devices(self) -> Devices:
        """Its generic resources: those declared, as they were found; all that FLURM's daemon finds where none is."""
        if not self.gres:
            return self.found if self.found and self.facts and self.facts.is_flurm else ()
        return declared(self.gres) if self.found is None else in_service(self.gres, self.found)

    @property
    def has_its_devices(self) -> bool:
        """Whether its daemon has told of them, and has not said otherwise since; or cannot before it has a job."""
        return (self.found is not None or bool(self.sleep)) and not (self.flags and self.flags & NodeFlag.INVALID_REG)

    @property
    def total(self) -> Resources:
        """What it has, all in all."""
        return Resources(self.cpus, self.real_memory_mib)

    @property
    def is_restored(self) -> bool:
        """Whether it is out of a backup, and has not registered since."""
        return self.state is NodeState.UNKNOWN and self.facts is not None

    @property
    def is_up(self) -> bool:
        """Whether it answers and may run jobs."""
        return self.state is NodeState.IDLE and not (self.flags and self.flags & _AWAY)

    @property
    def is_out(self) -> bool:
        """Whether it is down, drained or failing."""
        return self.state is NodeState.DOWN or bool(self.flags & TAKEN_OUT)

    @property
    def is_off(self) -> bool:
        """Whether power saving has taken it away, or is doing so: nothing is sent to it."""
        return self.sleep is Sleep.ASLEEP or bool(self.flags and self.flags & NodeFlag.POWERING_DOWN)

    @property
    def is_missed(self) -> bool:
        """Whether it is not up, and not just because no job has needed it."""
        return not self.is_up and not (self.state is NodeState.IDLE and (self.sleep or self.is_off))

    @property
    def is_schedulable(self) -> bool:
        """Whether new jobs may start on it, if need be once it has been powered up."""
        if self.sleep:
            return self.state is NodeState.IDLE and not int(self.flags) & _UNFIT
        return self.is_up and not (self.flags and self.flags & NodeFlag.DRAIN) and not self.lost

    @property
    def shown_state(self) -> NodeState:
        """The state that clients see: ALLOCATED and MIXED come from what runs there."""
        if self.state is not NodeState.IDLE or not self.used.cpus:
            return self.state
        return NodeState.ALLOCATED if self.exclusive_job or self.taken_cpus >= self.job_cpus else NodeState.MIXED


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
    """As that of a node, which comes first."""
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
    """The names of the node sets by which its nodes were given. They are only shown."""
    cpus_per_gpu: int = 0
    memory_per_gpu_mib: int = 0
    """For jobs that do not say; 0: as the settings have it."""
    suspend_time_s: int | None = None
    suspend_timeout_s: int | None = None
    resume_timeout_s: int | None = None
    """None: as the settings have it."""
    powers_down_on_idle: bool = False

    def __post_init__(self) -> None:
        if type(self.node_mask) is not Mask:
            keep_mask(self, "node_mask")

    def usual_time_min(self, takes_max_time: bool) -> int:
        """The time limit of a job that has none."""
        return self.max_time_min if takes_max_time or self.default_time_min is None else self.default_time_min

    @property
    def takes_jobs(self) -> bool:
        """Whether jobs may be submitted to it."""
        return self.state in (PartitionState.UP, PartitionState.DOWN)

    @property
    def lets_jobs_share(self) -> bool:
        """Whether its jobs may have cores in common, all of them or those that want to."""
        return self.over_subscribe.upper() in ("YES", "FORCE")

    @property
    def starts_jobs(self) -> bool:
        """Whether its jobs may start."""
        return self.state in (PartitionState.UP, PartitionState.DRAIN)


class Switch(Record, frozen=True):
    """A network switch (topology.conf(5), topology/tree): nodes below it, or switches whose nodes these are."""

    name: str
    level: int = 0
    """0: nodes are connected to it."""
    nodes: str = ""
    """As the file has them where nodes are connected to it."""
    switches: str | None = None
    link_speed: int = 1
    block_size: int = 0
    """Under topology/block it is a block of so many nodes, or several of them together."""
