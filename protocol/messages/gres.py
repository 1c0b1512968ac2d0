"""Generic resource (GRES) records of jobs, steps and nodes, used in credentials and launch requests."""

from protocol.schema import Field, If, Record, array, bits, repeat, string, u8, u16, u32, u64, vector
from protocol.wire import Bits

__all__ = [
    "FORMER_TYPE_PREFIX",
    "GRES_MAGIC",
    "GresAllocation",
    "GresFound",
    "GresFoundList",
    "GresJobState",
    "GresNodeBits",
    "GresNodeState",
    "GresNodeStateTopo",
    "GresNodeStepBits",
    "GresStepState",
]


GRES_MAGIC = 0x438A34D4
FORMER_TYPE_PREFIX = "former_type="
"""FLURM extension: starts a `GresFound.unique_id` with the type that earlier releases detected for the device."""


def plugin_id(name: str) -> int:
    """Return Slurm's numeric id for a GRES name: the sum of its characters as little-endian 32-bit words."""
    return sum(ord(char) << 8 * (index % 4) for index, char in enumerate(name)) & 0xFFFFFFFF


class GresFound(Record):
    """One GRES that a node reports at registration. The layout was observed from slurmd 22.05 and 24.11."""

    magic: int = GRES_MAGIC
    count: int = 0
    cpu_cnt: int = 0
    config_flags: int = 0
    plugin_id: int = 0
    cpus: str | None = None
    links: str | None = None
    name: str | None = None
    type_name: str | None = None
    unique_id: str | None = None

    WIRE = (
        Field("magic", u32),
        Field("count", u64),
        Field("cpu_cnt", u32),
        Field("config_flags", u32),
        Field("plugin_id", u32),
        Field("cpus", string),
        Field("links", string),
        Field("name", string),
        Field("type_name", string),
        Field("unique_id", string),
    )


class GresFoundList(Record):
    """The GRES detected by a node daemon: the content of `gres_info` in its registration."""

    version: int = 0
    rec: list[GresFound] = []

    WIRE = (
        Field("version", u16),
        Field("rec", array(GresFound, count=u16)),
    )


class GresNodeBits(Record):
    """The amount of a GRES allocated from each device of one node, for a job or step."""

    has_gres_per_bit_alloc: int = 0
    gres_per_bit_alloc: list[int] = []

    WIRE = (
        Field("has_gres_per_bit_alloc", u8),
        If(
            "has_gres_per_bit_alloc",
            (Field("gres_per_bit_alloc", vector(u64)),),
        ),
    )


class GresNodeStepBits(Record):
    """The amount of a job's GRES that its steps use from each device of one node."""

    has_gres_per_bit_step_alloc: int = 0
    gres_per_bit_step_alloc: list[int] = []

    WIRE = (
        Field("has_gres_per_bit_step_alloc", u8),
        If(
            "has_gres_per_bit_step_alloc",
            (Field("gres_per_bit_step_alloc", vector(u64)),),
        ),
    )


class GresJobState(Record):
    """A job's request for one GRES and its per-node allocation."""

    magic: int = 0
    plugin_id: int = 0
    cpus_per_gres: int = 0
    flags: int = 0
    gres_per_job: int = 0
    gres_per_node: int = 0
    gres_per_socket: int = 0
    gres_per_task: int = 0
    mem_per_gres: int = 0
    ntasks_per_gres: int = 0
    total_gres: int = 0
    type_name: str | None = None
    node_cnt: int = 0
    has_gres_cnt_node_alloc: int = 0
    gres_cnt_node_alloc: list[int] = []
    has_gres_bit_alloc: int = 0
    gres_bit_alloc: list[Bits | None] = []
    node: list[GresNodeBits] = []
    has_gres_bit_step_alloc: int = 0
    gres_bit_step_alloc: list[Bits | None] = []
    has_gres_cnt_step_alloc: int = 0
    gres_cnt_step_alloc: list[int] = []
    node__2: list[GresNodeStepBits] = []

    WIRE = (
        Field("magic", u32),
        Field("plugin_id", u32),
        Field("cpus_per_gres", u16, unit="CPUs"),
        Field("flags", u16),
        Field("gres_per_job", u64),
        Field("gres_per_node", u64),
        Field("gres_per_socket", u64),
        Field("gres_per_task", u64),
        Field("mem_per_gres", u64),
        Field("ntasks_per_gres", u16, unit="tasks"),
        Field("total_gres", u64),
        Field("type_name", string),
        Field("node_cnt", u32, unit="nodes"),
        Field("has_gres_cnt_node_alloc", u8),
        If(
            "has_gres_cnt_node_alloc",
            (Field("gres_cnt_node_alloc", vector(u64)),),
        ),
        Field("has_gres_bit_alloc", u8),
        If(
            "has_gres_bit_alloc",
            (Field("gres_bit_alloc", repeat(bits, "node_cnt")),),
        ),
        Field("node", repeat(GresNodeBits, "node_cnt"), since="23.11"),
        Field("has_gres_bit_step_alloc", u8),
        If(
            "has_gres_bit_step_alloc",
            (Field("gres_bit_step_alloc", repeat(bits, "node_cnt")),),
        ),
        Field("has_gres_cnt_step_alloc", u8),
        If(
            "has_gres_cnt_step_alloc",
            (Field("gres_cnt_step_alloc", repeat(u64, "node_cnt")),),
        ),
        Field("node__2", repeat(GresNodeStepBits, "node_cnt"), since="23.11"),
    )


class GresStepState(Record):
    """A step's request for one GRES and its per-node allocation."""

    magic: int = 0
    plugin_id: int = 0
    cpus_per_gres: int = 0
    flags: int = 0
    gres_per_step: int = 0
    gres_per_node: int = 0
    gres_per_socket: int = 0
    gres_per_task: int = 0
    mem_per_gres: int = 0
    total_gres: int = 0
    type_name: str | None = None
    node_cnt: int = 0
    node_in_use: Bits | None = None
    has_gres_cnt_node_alloc: int = 0
    gres_cnt_node_alloc: list[int] = []
    has_gres_bit_alloc: int = 0
    gres_bit_alloc: list[Bits | None] = []
    node: list[GresNodeBits] = []

    WIRE = (
        Field("magic", u32),
        Field("plugin_id", u32),
        Field("cpus_per_gres", u16, unit="CPUs"),
        Field("flags", u16),
        Field("gres_per_step", u64),
        Field("gres_per_node", u64),
        Field("gres_per_socket", u64),
        Field("gres_per_task", u64),
        Field("mem_per_gres", u64),
        Field("total_gres", u64),
        Field("type_name", string, since="24.05"),
        Field("node_cnt", u32, unit="nodes"),
        Field("node_in_use", bits),
        Field("has_gres_cnt_node_alloc", u8),
        If(
            "has_gres_cnt_node_alloc",
            (Field("gres_cnt_node_alloc", vector(u64)),),
        ),
        Field("has_gres_bit_alloc", u8),
        If(
            "has_gres_bit_alloc",
            (Field("gres_bit_alloc", repeat(bits, "node_cnt")),),
        ),
        Field("node", repeat(GresNodeBits, "node_cnt"), since="23.11"),
    )


class GresNodeStateTopo(Record):
    """One topology entry of a node's GRES: a set of devices and the cores associated with them."""

    topo_core_bitmap: Bits | None = None
    topo_gres_bitmap: Bits | None = None
    topo_res_core_bitmap: Bits | None = None

    WIRE = (
        Field("topo_core_bitmap", bits),
        Field("topo_gres_bitmap", bits),
        Field("topo_res_core_bitmap", bits),
    )


class GresNodeState(Record):
    """A node's count and topology of one GRES."""

    magic: int = 0
    plugin_id: int = 0
    config_flags: int = 0
    gres_cnt_avail: int = 0
    gres_bit_alloc: int = 0
    topo: list[GresNodeStateTopo] = []
    topo_gres_cnt_alloc: list[int] = []
    topo_gres_cnt_avail: list[int] = []
    topo_type_id: list[int] = []
    topo_type_name: list[str | None] = []

    WIRE = (
        Field("magic", u32),
        Field("plugin_id", u32),
        Field("config_flags", u32),
        Field("gres_cnt_avail", u64),
        Field("gres_bit_alloc", u16),
        Field("topo", array(GresNodeStateTopo, u16)),
        Field("topo_gres_cnt_alloc", vector(u64)),
        Field("topo_gres_cnt_avail", vector(u64)),
        Field("topo_type_id", vector(u32)),
        Field("topo_type_name", vector(string)),
    )


class GresAllocation(Record):
    """A job's per-node allocation of one GRES, as sent in prolog and terminate requests."""

    magic: int = 0
    plugin_id: int = 0
    node_cnt: int = 0
    has_gres_cnt_node_alloc: int = 0
    gres_cnt_node_alloc: list[int] = []
    has_gres_bit_alloc: int = 0
    gres_bit_alloc: list[Bits | None] = []

    WIRE = (
        Field("magic", u32),
        Field("plugin_id", u32),
        Field("node_cnt", u32, unit="nodes"),
        Field("has_gres_cnt_node_alloc", u8),
        If(
            "has_gres_cnt_node_alloc",
            (Field("gres_cnt_node_alloc", vector(u64)),),
        ),
        Field("has_gres_bit_alloc", u8),
        If(
            "has_gres_bit_alloc",
            (Field("gres_bit_alloc", repeat(bits, "node_cnt")),),
        ),
    )
