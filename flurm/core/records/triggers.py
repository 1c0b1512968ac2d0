"""Records for strigger(1) triggers and for the events that await evaluation."""

from enum import IntEnum, IntFlag

from immutables import Map

from flurm.core.records.record import Record


class TriggerKind(IntFlag):
    """Trigger event types, with their wire values."""

    UP = 0x1
    DOWN = 0x2
    FAIL = 0x4
    TIME = 0x8
    FINI = 0x10
    RECONFIG = 0x20
    IDLE = 0x80
    DRAINED = 0x100
    PRI_CTLD_FAIL = 0x200
    PRI_CTLD_RES_OP = 0x400
    PRI_CTLD_RES_CTRL = 0x800
    PRI_CTLD_ACCT_FULL = 0x1000
    BU_CTLD_FAIL = 0x2000
    BU_CTLD_RES_OP = 0x4000
    BU_CTLD_AS_CTRL = 0x8000
    PRI_DBD_FAIL = 0x10000
    PRI_DBD_RES_OP = 0x20000
    PRI_DB_FAIL = 0x40000
    PRI_DB_RES_OP = 0x80000
    BURST_BUFFER = 0x100000
    DRAINING = 0x200000
    RESUME = 0x400000


EVENT_ARGUMENTS = {
    TriggerKind.RECONFIG: "reconfig",
    TriggerKind.PRI_CTLD_FAIL: "primary_slurmctld_failure",
    TriggerKind.PRI_CTLD_RES_OP: "primary_slurmctld_resumed_operation",
    TriggerKind.PRI_CTLD_RES_CTRL: "primary_slurmctld_resumed_control",
    TriggerKind.PRI_CTLD_ACCT_FULL: "primary_slurmctld_acct_buffer_full",
    TriggerKind.BU_CTLD_FAIL: "backup_slurmctld_failure",
    TriggerKind.BU_CTLD_RES_OP: "backup_slurmctld_resumed_operation",
    TriggerKind.BU_CTLD_AS_CTRL: "backup_slurmctld_assumed_control",
    TriggerKind.PRI_DBD_FAIL: "primary_slurmdbd_failure",
    TriggerKind.PRI_DBD_RES_OP: "primary_slurmdbd_resumed_operation",
    TriggerKind.PRI_DB_FAIL: "primary_database_failure",
    TriggerKind.PRI_DB_RES_OP: "primary_database_resumed_operation",
    TriggerKind.BURST_BUFFER: "burst_buffer",
}
"""The program argument for each event that concerns neither a node nor a job."""


class TriggerResource(IntEnum):
    """The types of resource that a trigger can watch, with their wire values."""

    JOB = 1
    NODE = 2
    SLURMCTLD = 3
    SLURMDBD = 4
    DATABASE = 5
    FRONT_END = 6
    OTHER = 7


class Trigger(Record, frozen=True):
    """A program to run when an event occurs."""

    id: int
    resource: int
    kind: int
    program: str
    user_id: int
    resource_id: str | None = None
    """A job ID, a node list or `*`, as requested."""
    offset_s: int = 0
    permanent: bool = False
    control: int = 0
    due_s: int = 0
    """When to run the program; 0 until the event has occurred."""
    argument: str = ""
    """The argument to pass to the program."""
    fired_s: int = 0
    """When a permanent trigger last fired."""


class TriggerEvents(Record, frozen=True):
    """Events not yet matched against triggers, as `TriggerKind` masks per node and for all else."""

    since_s: int = 0
    """When the node events were first noticed; 0 if not yet."""
    nodes: Map[str, int] = Map()
    other: int = 0
