"""Conversion of nodes to the `NodeInfo` records that clients read.

The wire state is Slurm's base state with flag bits above it. A node with running jobs is reported as ALLOCATED; clients
derive MIXED from its allocated CPUs.
"""

from collections.abc import Callable, Sequence
from functools import reduce
from itertools import compress, count
from operator import attrgetter, is_not, ne, or_
from typing import NamedTuple

from msgspec.structs import replace

from flurm.bridge.info import gres
from flurm.bridge.info.resources import format_tres_amounts
from flurm.core.jobs.targets import format_tasks
from flurm.core.nodes.power.idle import PowerTimeSetting
from flurm.core.policy import tres
from flurm.core.policy.mcs import node_label
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, NODE
from flurm.core.records.reservations import Reservation
from flurm.core.select.exclusive_blocks import held_blocks
from protocol.constants import NO_VAL, NO_VAL64, SELECT_CONS_TRES, NodeStateFlag, ShowFlag
from protocol.messages import AcctGatherEnergy, ExtSensorsData, NodeInfo, NodeInfoResponse, SelectNodeInfo
from protocol.versions import Version
from protocol.wire import Bits


class NodeLoad(NamedTuple):
    """A node's last reported load average (in hundredths), free memory and power consumption."""

    cpu_load: int
    free_memory_mib: int
    watts: int = 0
    mean_watts: int = 0


LoadLookup = Callable[[str], NodeLoad | None]

NEXT_STATES: dict[str | None, int] = {"down": int(NodeState.DOWN), "resume": int(NodeStateFlag.RESUME)}
_DYNAMIC_ADDRESS = NodeFlag.DYNAMIC_NORM | NodeFlag.DYNAMIC_FUTURE | NodeFlag.CLOUD
_REPORTED_FLAGS = ~int(NodeFlag.POWER_DRAIN)
_NO_CLUSTER = Cluster()
_NO_SENSORS = ExtSensorsData(consumed_energy=NO_VAL64, temperature=NO_VAL)
_UNKNOWN_LOAD = NodeLoad(NO_VAL, NO_VAL64)
_EMPTY = NodeInfo(power=NO_VAL, select_nodeinfo=SelectNodeInfo(SELECT_CONS_TRES, 0, 0, None, 0.0))
"""The placeholder for a hidden node in versions before 24.11."""
_CONFIGURATION = attrgetter("node_order", "partitions", "settings", "scheduling", "registry.tres", "reservations")
_SHOW_DETAIL, _SHOW_FUTURE = int(ShowFlag.DETAIL), int(ShowFlag.FUTURE)


class _NodeListing(NamedTuple):
    """The records of all nodes in index order, and what they were built from."""

    configuration: object
    planned: int
    nodes: Sequence[Node | None]
    loads: Sequence[NodeLoad | None]
    infos: list[NodeInfo]
    blocked: int = 0


class NodeInfoCache:
    """The node records of the last responses, so that the next one rebuilds only those of changed nodes.

    Threads share it without a lock, because a stored listing and its records never change.
    """

    def __init__(self) -> None:
        """Start with no cached records."""
        self._listings: dict[tuple[bool, int], _NodeListing] = {}

    def list_nodes(self, cluster: Cluster, version: int, show_flags: int, loads: LoadLookup) -> list[NodeInfo]:
        """Return the current records of all nodes, with placeholders for FUTURE nodes unless they are requested."""
        key, names = (version >= Version.V24_11, int(show_flags) & (_SHOW_DETAIL | _SHOW_FUTURE)), cluster.node_order
        configuration, old = _CONFIGURATION(cluster), self._listings.get(key)
        if old is None or old.configuration != configuration:
            old = _NodeListing(configuration, 0, [None] * len(names), [None] * len(names), [_EMPTY] * len(names))
        nodes, planned = list(map(cluster.nodes.__getitem__, names)), _planned_node_mask(cluster)
        blocked = held_blocks(cluster) if version >= Version.V24_11 or show_flags & ShowFlag.BLOCKED else 0
        new = _NodeListing(configuration, planned, nodes, list(map(loads, names)), old.infos.copy(), blocked)
        changed, unknown = set(compress(count(), map(is_not, nodes, old.nodes))), _unknown_load(version)
        changed.update(bit_indexes((planned ^ old.planned | blocked ^ old.blocked) & (1 << len(names)) - 1))
        if cluster.settings.mcs is not None:  # A node's label comes from its jobs.
            changed.update(node.index for node in nodes if node_label(cluster, node) != old.infos[node.index].mcs_label)
        for index in changed:
            node, load = nodes[index], new.loads[index] or unknown
            is_omitted = node.state is NodeState.FUTURE and not key[1] & _SHOW_FUTURE
            new.infos[index] = _placeholder(node) if is_omitted else node_info(node, load, key[1], cluster)
        rebuilt = _with_suspend_times(cluster, [new.infos[index] for index in changed])
        _with_planned_flags(cluster, _with_reservations(cluster, rebuilt), version, planned)
        _flag_blocked(cluster, rebuilt, blocked)
        for index in set(compress(count(), map(ne, new.loads, old.loads))) - changed:
            if new.infos[index].name:
                new.infos[index] = _with_load(replace(new.infos[index]), new.loads[index] or unknown)
        self._listings[key] = new
        return new.infos


def nodes_response(
    cluster: Cluster,
    version: int,
    show_flags: int,
    now_s: int,
    loads: LoadLookup,
    hidden: int = 0,
    cache: NodeInfoCache | None = None,
) -> NodeInfoResponse:
    """List all nodes in index order, with placeholders for those in the `hidden` mask."""
    records = (cache or NodeInfoCache()).list_nodes(cluster, version, show_flags, loads)
    infos, placeholder = list[NodeInfo | None](records), None if version >= Version.V24_11 else _EMPTY
    for index in bit_indexes(hidden & (1 << len(records)) - 1):
        if records[index].name:
            infos[index] = placeholder
    return NodeInfoResponse(len(infos), now_s, infos, Bits(len(infos), hidden))


def _with_load(info: NodeInfo, load: NodeLoad) -> NodeInfo:
    """Set a record's load, free memory and power consumption, and return it."""
    info.cpu_load, info.free_mem = load.cpu_load, load.free_memory_mib
    info.energy = AcctGatherEnergy(current_watts=load.watts, ave_watts=load.mean_watts)
    return info


def _with_suspend_times(cluster: Cluster, infos: list[NodeInfo | None]) -> list[NodeInfo | None]:
    """Set each record's SuspendTime if power saving is enabled, and return the list."""
    if (power := cluster.settings.power) is not None:
        suspend_times = PowerTimeSetting(cluster, "suspend_time_s", power.suspend_time_s)
        for info in filter(None, infos):
            if (node := cluster.nodes.get(info.name or "")) is not None:
                info.suspend_time = suspend_times.for_node(node)
    return infos


def _with_planned_flags(
    cluster: Cluster, infos: list[NodeInfo | None], version: int, planned: int
) -> list[NodeInfo | None]:
    """Flag idle and mixed nodes as PLANNED if backfill has reserved them; before 24.11 only idle ones."""
    states = (NodeState.IDLE, NodeState.MIXED) if version >= Version.V24_11 else (NodeState.IDLE,)
    for info in filter(None, infos if planned else ()):
        node = cluster.nodes.get(info.name or "")
        if node is not None and planned >> node.index & 1 and node.display_state in states:
            info.node_state |= int(NodeStateFlag.PLANNED)
    return infos


def _flag_blocked(cluster: Cluster, infos: list[NodeInfo | None], blocked: int) -> None:
    """Flag the idle nodes in a mask as BLOCKED, which means that a job holds their base block exclusively."""
    for info in filter(None, infos if blocked else ()):
        node = cluster.nodes.get(info.name or "")
        if node is not None and blocked >> node.index & 1 and node.display_state == NodeState.IDLE:
            info.node_state |= int(NodeStateFlag.BLOCKED)


def _planned_node_mask(cluster: Cluster) -> int:
    """Return the bitmask of the nodes on which backfill plans to start pending jobs."""
    return reduce(or_, (cluster.jobs[job_id].planned_nodes for job_id in cluster.planned), 0)


def derived_node_flags(cluster: Cluster) -> dict[str, int]:
    """Return the RESERVED, MAINT, PLANNED and BLOCKED flags by node name, as reported to the newest clients."""
    flags = _reserved_node_flags(cluster)
    for node in cluster.nodes_in(_planned_node_mask(cluster) & (1 << len(cluster.node_order)) - 1):
        if node.display_state in (NodeState.IDLE, NodeState.MIXED):
            flags[node.name] = flags.get(node.name, 0) | int(NodeStateFlag.PLANNED)
    for node in cluster.nodes_in(held_blocks(cluster)):
        if node.display_state == NodeState.IDLE:
            flags[node.name] = flags.get(node.name, 0) | int(NodeStateFlag.BLOCKED)
    return flags


def _reserved_node_flags(cluster: Cluster) -> dict[str, int]:
    """Return the state flags that active reservations add, by node name."""
    flags: dict[str, int] = {}
    for resv in (resv for resv in cluster.reservations.values() if resv.has_begun):
        bits = _reservation_flags(resv)
        flags |= {name: flags.get(name, 0) | bits for name in resv.nodes}
    return flags


def _reservation_flags(reservation: Reservation) -> int:
    """Return the node state flags that a reservation adds: RESERVED, and MAINT for maintenance."""
    return int(NodeStateFlag.RES | (NodeStateFlag.MAINT if reservation.has_flag("MAINT") else 0))


def _with_reservations(cluster: Cluster, infos: list[NodeInfo | None]) -> list[NodeInfo | None]:
    """Add the name and the RESERVED and MAINT flags of active reservations to the records."""
    active = sorted((resv for resv in cluster.reservations.values() if resv.has_begun), key=lambda resv: resv.id)
    by_name = {info.name: info for info in infos if info is not None} if active else {}
    for resv in active:
        for info in filter(None, map(by_name.get, resv.nodes)):
            info.node_state |= _reservation_flags(resv)
            info.resv_name = resv.name
    return infos


def _unknown_load(version: int) -> NodeLoad:
    """Return the load of a node that has not reported one: "N/A" for older clients, 0 for newer ones."""
    return NodeLoad(0, NO_VAL64) if version >= Version.V24_11 else _UNKNOWN_LOAD


def _placeholder(node: Node) -> NodeInfo:
    """Build a nameless record that clients skip. It preserves the node indices that partitions use."""
    return NodeInfo(
        node_state=wire_node_state(node),
        next_state=NO_VAL,
        ext_sensors=_NO_SENSORS,
        select_nodeinfo=SelectNodeInfo(SELECT_CONS_TRES, 0, 0, None, 0.0),
    )


def one_node_response(
    cluster: Cluster,
    name: str | None,
    version: int,
    now_s: int,
    loads: LoadLookup,
    show_flags: int = 0,
    hidden: int = 0,
) -> NodeInfoResponse:
    """List the node with this name or host name. The list is empty if the node is unknown or hidden."""
    node = cluster.nodes.get(name or "")
    if node is None:
        node = next((other for other in cluster.nodes.values() if name and other.hostname == name), None)
    if node is None or hidden >> node.index & 1:
        return NodeInfoResponse(0, now_s, [], None)
    load = loads(node.name) or _unknown_load(version)
    infos = _with_reservations(cluster, [node_info(node, load, show_flags, cluster)])
    infos = _with_planned_flags(cluster, _with_suspend_times(cluster, infos), version, _planned_node_mask(cluster))
    _flag_blocked(cluster, infos, held_blocks(cluster, 1 << node.index) if version >= Version.V24_11 else 0)
    return NodeInfoResponse(1, now_s, infos, None)


def hidden_nodes(cluster: Cluster, show_flags: int, denied: frozenset[str] = frozenset()) -> int:
    """Return the mask of nodes whose partitions are all hidden or `denied` to the caller."""
    if show_flags & ShowFlag.ALL:
        return 0
    hidden = visible = 0
    for partition in cluster.partitions.values():
        if partition.hidden or partition.name in denied:
            hidden |= partition.node_mask
        else:
            visible |= partition.node_mask
    return hidden & ~visible


def node_alias_list(cluster: Cluster, job: Job) -> str | None:
    """Return `name:[address]:host` for a job's dynamic and cloud nodes, or "TBD" while it waits for them."""
    nodes = [e for e in map(cluster.nodes.get, job.node_names) if e is not None and e.flags & _DYNAMIC_ADDRESS]
    if nodes and job.awaits_power_up:
        return "TBD"
    return ",".join(f"{e.name}:[{e.address or e.hostname or e.name}]:{e.hostname or e.name}" for e in nodes) or None


def wire_node_state(node: Node) -> int:
    """Return a node's base state and flags as one wire value."""
    base = node.display_state
    if base is NodeState.MIXED:
        base = NodeState.ALLOCATED
    elif base is NodeState.IDLE and node.jobs and node.flags & NodeFlag.DRAIN:
        base = NodeState.MIXED  # A node with suspended jobs is not drained yet.
    booting = NodeFlag.REBOOT_ISSUED | NodeFlag.POWERING_UP | NodeFlag.NO_RESPOND if node.is_booting_for_job else 0
    return int(base) | int(node.flags) & _REPORTED_FLAGS | int(booting)


def node_info(node: Node, load: NodeLoad | None, show_flags: int = 0, cluster: Cluster = _NO_CLUSTER) -> NodeInfo:
    """Build the info record of one node."""
    facts = node.facts
    features = ",".join(node.features) or None
    active = features if node.active_features is None else ",".join(node.active_features) or None
    used = tres.build_amounts(cluster, "", node.occupied_cpus, node.used.memory_mib, 0, tres.by_name(node.used_gres))
    omitted = (BILLING,) if node.used.cpus else (BILLING, CPU)  # Suspended jobs keep everything except their CPUs.
    used_tres = format_tres_amounts(cluster, used, *omitted) or None
    # The node may have shrunk, and clients use unsigned subtraction.
    used_cpus = min(node.occupied_cpus, node.job_cpus)
    threads = node.cpus_per_core
    system_cpus = sum((1 << threads) - 1 << core * threads for core in bit_indexes(node.system_cores))
    info = NodeInfo(
        name=node.name,
        node_hostname=node.hostname or node.name,
        node_addr=node.address or node.name,
        bcast_address=node.bcast_address,
        port=node.port,
        next_state=NEXT_STATES.get(node.reboot.next_state, NO_VAL) if node.reboot is not None else NO_VAL,
        node_state=wire_node_state(node),
        version=(facts.version or None) if facts else None,
        cpus=node.cpus,
        boards=node.boards,
        sockets=node.sockets,
        cores=node.cores_per_socket,
        threads=node.threads_per_core,
        real_memory=node.real_memory_mib,
        tmp_disk=node.tmp_disk_mib,
        owner=NO_VAL if node.owner is None else node.owner,
        mcs_label=node_label(cluster, node),
        cpus_efctv=node.job_cpus,
        core_spec_cnt=node.system_cores.bit_count(),
        cpu_spec_list=format_tasks(system_cpus) if system_cpus else None,
        mem_spec_limit=node.system_memory_mib,
        weight=node.weight,
        cpu_bind=node.cpu_bind,
        reason=node.reason,
        reason_uid=node.reason_uid,
        reason_time=node.reason_s,
        resume_after=node.resume_s,
        suspend_time=UNLIMITED,
        boot_time=facts.boot_s if facts else 0,
        last_busy=node.last_busy_s,
        slurmd_start_time=facts.daemon_start_s if facts else 0,
        select_nodeinfo=SelectNodeInfo(
            SELECT_CONS_TRES, used_cpus, node.used.memory_mib, used_tres, float(node.occupied_cpus)
        ),
        alloc_cpus=used_cpus,
        alloc_memory=node.used.memory_mib,
        alloc_tres_fmt_str=used_tres,
        arch=facts.arch if facts else None,
        os=facts.os if facts else None,
        features=features,
        features_act=active,
        gres=gres.format_node_gres(node),
        gres_used=gres.format_gres_used(node) if show_flags & _SHOW_DETAIL else None,
        gres_drain="N/A" if show_flags & _SHOW_DETAIL else None,
        comment=node.comment,
        extra=node.extra,
        instance_id=node.instance_id,
        instance_type=node.instance_type,
        topology_str=node.topology or None,
        ext_sensors=_NO_SENSORS,
        power=NO_VAL,
        tres_fmt_str=format_tres_amounts(cluster, tres.tres_of_node(cluster, node), NODE),
    )
    return _with_load(info, load or _UNKNOWN_LOAD)
