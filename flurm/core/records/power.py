"""Power saving settings (SuspendProgram and related keys). See `flurm.core.nodes.power`."""

import msgspec

from flurm.core.records.record import UNLIMITED, Record

POWER_SAVING_OFF = "power saving is off: it takes SuspendProgram, ResumeProgram and a SuspendTime"
EXCLUDABLE_STATES = (
    "CLOUD", "DOWN", "DRAIN", "DYNAMIC_FUTURE", "DYNAMIC_NORM", "FAIL", "INVALID_REG", "MAINTENANCE", "NOT_RESPONDING",
    "PERFCTRS", "PLANNED", "RESERVED",
)  # fmt: skip
"""The valid values of SuspendExcStates."""
EXCLUSION_KEYS = {"nodes": "SuspendExcNodes", "partitions": "SuspendExcParts", "states": "SuspendExcStates"}
"""The slurm.conf key for each field of `SuspendExclusions`."""

RecentPowerRuns = tuple[tuple[int, int], ...]
"""The (time, node count) of each power program run within the last minute."""


class SuspendExclusions(Record, frozen=True):
    """The nodes, partitions and node states that are exempt from idle power-down."""

    nodes: tuple[str, ...] = ()
    """Node lists. A suffix such as `:4` keeps only that many nodes of the list up."""
    partitions: tuple[str, ...] = ()
    states: tuple[str, ...] = ()


class PowerSaving(Record, frozen=True):
    """Power saving programs and settings. Partitions may override the times.

    ResumeTimeout is in `Settings`.
    """

    resume_program: str
    suspend_program: str
    resume_fail_program: str | None = None
    suspend_time_s: int = UNLIMITED
    suspend_timeout_s: int = 30
    resume_rate: int = 0
    suspend_rate: int = 0
    """Both rates are in nodes per minute; 0 means no limit."""
    exclusions: SuspendExclusions = msgspec.field(default=SuspendExclusions(), name="kept")
    keeps_changes: bool = False
    """Whether the exclusions survive a reconfiguration (ReconfigFlags=KeepPowerSaveSettings)."""
    idle_on_node_suspend: bool = msgspec.field(default=False, name="mends_nodes")
    """Whether power-down clears a node's down or drained state (idle_on_node_suspend)."""
    max_powered_nodes: int | None = msgspec.field(default=None, name="most_powered")
    """max_powered_nodes."""
    requeues_always: bool = False
    """Whether a job is requeued despite --no-requeue if its nodes fail to resume (requeue_on_resume_failure)."""
