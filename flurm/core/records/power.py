"""What a site says of power saving (slurm.conf(5), SuspendProgram and its kin). See `flurm.core.nodes.power`."""

from flurm.core.records.record import UNLIMITED, Record

IS_OFF = "power saving is off: it takes SuspendProgram, ResumeProgram and a SuspendTime"
KEPT_STATES = (
    "CLOUD", "DOWN", "DRAIN", "DYNAMIC_FUTURE", "DYNAMIC_NORM", "FAIL", "INVALID_REG", "MAINTENANCE", "NOT_RESPONDING",
    "PERFCTRS", "PLANNED", "RESERVED",
)  # fmt: skip
"""The words of SuspendExcStates."""
KEPT_KEYS = {"nodes": "SuspendExcNodes", "partitions": "SuspendExcParts", "states": "SuspendExcStates"}
"""The keys of slurm.conf, by the fields of `Kept`."""

Begun = tuple[tuple[int, int], ...]
"""When a program was run within the last minute, and for how many nodes."""


class Kept(Record, frozen=True):
    """What is not powered down for being idle."""

    nodes: tuple[str, ...] = ()
    """Node lists; of one that ends in `:4` so many stay up."""
    partitions: tuple[str, ...] = ()
    states: tuple[str, ...] = ()


class PowerSaving(Record, frozen=True):
    """The programs and their terms; a partition may have times of its own. ResumeTimeout is one of `Settings`."""

    resume_program: str
    suspend_program: str
    resume_fail_program: str | None = None
    suspend_time_s: int = UNLIMITED
    suspend_timeout_s: int = 30
    resume_rate: int = 0
    suspend_rate: int = 0
    """Both in nodes a minute; 0: any number."""
    kept: Kept = Kept()
    keeps_changes: bool = False
    """Whether `kept` outlasts a new configuration (ReconfigFlags=KeepPowerSaveSettings)."""
    mends_nodes: bool = False
    """Whether a node is no longer down or drained once it is powered down (idle_on_node_suspend)."""
    most_powered: int | None = None
    """max_powered_nodes."""
    requeues_always: bool = False
    """Whether --no-requeue does not hold for a job whose nodes have not come (requeue_on_resume_failure)."""
