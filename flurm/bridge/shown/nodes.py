"""Nodes as clients read them.

The state word is Slurm's base state with flag bits above it. A node on which something runs is ALLOCATED; that it is
only partly used, MIXED, is never said: clients work it out from the allocated CPUs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from operator import or_
from typing import NamedTuple

from flurm.bridge.shown import gres
from flurm.bridge.shown.resources import tres_text
from flurm.core.jobs.targets import describe
from flurm.core.nodes.power.idle import Span
from flurm.core.policy import tres
from flurm.core.policy.mcs import node_label
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import BILLING, CPU, NODE
from flurm.core.records.reservations import Reservation
from protocol.constants import NO_VAL, NO_VAL64, SELECT_CONS_TRES, NodeStateFlag, ShowFlag
from protocol.messages import AcctGatherEnergy, ExtSensorsData, NodeInfo, NodeInfoResponse, SelectNodeInfo
from protocol.versions import Version
from protocol.wire import Bits

__all__ = [
    "NEXT_STATES",
    "Load",
    "aliases",
    "hidden_nodes",
    "marks_of",
    "node_info",
    "nodes_response",
    "one_node_response",
    "state_word",
]


class Load(NamedTuple):
    """What a node last said about its load: hundredths of the load average, free memory, and the power it draws."""

    cpu_load: int
    free_memory_mib: int
    watts: int = 0
    mean_watts: int = 0


Loads = Callable[[str], Load | None]

NEXT_STATES: dict[str | None, int] = {"down": int(NodeState.DOWN), "resume": int(NodeStateFlag.RESUME)}
_MOVABLE = NodeFlag.DYNAMIC_NORM | NodeFlag.DYNAMIC_FUTURE | NodeFlag.CLOUD
_SHOWN_FLAGS = ~int(NodeFlag.POWER_DRAIN)
_NO_CLUSTER = Cluster()
_NO_SENSORS = ExtSensorsData(consumed_energy=NO_VAL64, temperature=NO_VAL)
_UNKNOWN_LOAD = Load(NO_VAL, NO_VAL64)
_EMPTY = NodeInfo(power=NO_VAL, select_nodeinfo=SelectNodeInfo(SELECT_CONS_TRES, 0, 0, None, 0.0))
"""What releases before 24.11 are sent in the place of a hidden node."""


def nodes_response(
    cluster: Cluster, version: int, show_flags: int, now_s: int, loads: Loads, hidden: int = 0
) -> NodeInfoResponse:
    """All nodes in index order but for those in the mask `hidden`, whose places stay empty."""
    unknown = _unknown_load(version)
    count = len(cluster.node_order)
    infos: list[NodeInfo | None] = []
    for node in cluster.nodes_in((1 << count) - 1):
        if node.state is NodeState.FUTURE and not show_flags & ShowFlag.FUTURE:
            infos.append(_nameless(node))
        elif not hidden >> node.index & 1:
            infos.append(node_info(node, loads(node.name) or unknown, show_flags, cluster))
        elif version >= Version.V24_11:
            infos.append(None)
        else:
            infos.append(_EMPTY)
    infos = _with_plans(cluster, _with_reservations(cluster, _with_suspend_times(cluster, infos)), version)
    return NodeInfoResponse(len(infos), now_s, infos, Bits(count, hidden))


def _with_suspend_times(cluster: Cluster, infos: list[NodeInfo | None]) -> list[NodeInfo | None]:
    """Under power saving, nodes say how long they may be idle."""
    if (power := cluster.settings.power) is not None:
        span = Span(cluster, "suspend_time_s", power.suspend_time_s)
        for info in filter(None, infos):
            if (node := cluster.nodes.get(info.name or "")) is not None:
                info.suspend_time = span.of(node)
    return infos


def _with_plans(cluster: Cluster, infos: list[NodeInfo | None], version: int) -> list[NodeInfo | None]:
    """Nodes with room say that they are PLANNED while a waiting job is promised them; before 24.11 idle ones alone."""
    states = (NodeState.IDLE, NodeState.MIXED) if version >= Version.V24_11 else (NodeState.IDLE,)
    planned = _planned(cluster)
    for info in filter(None, infos if planned else ()):
        node = cluster.nodes.get(info.name or "")
        if node is not None and planned >> node.index & 1 and node.shown_state in states:
            info.node_state |= int(NodeStateFlag.PLANNED)
    return infos


def _planned(cluster: Cluster) -> int:
    return reduce(or_, (cluster.jobs[job_id].planned_nodes for job_id in cluster.planned), 0)


def marks_of(cluster: Cluster) -> dict[str, int]:
    """By node, the flags that reservations and plans add to its state word, as the newest clients are told."""
    flags = _reserved(cluster)
    for node in cluster.nodes_in(_planned(cluster) & (1 << len(cluster.node_order)) - 1):
        if node.shown_state in (NodeState.IDLE, NodeState.MIXED):
            flags[node.name] = flags.get(node.name, 0) | int(NodeStateFlag.PLANNED)
    return flags


def _reserved(cluster: Cluster) -> dict[str, int]:
    """By node, the flags that reservations add to its state word while they last."""
    flags: dict[str, int] = {}
    for each in (each for each in cluster.reservations.values() if each.has_begun):
        mark = _mark(each)
        flags |= {name: flags.get(name, 0) | mark for name in each.nodes}
    return flags


def _mark(reservation: Reservation) -> int:
    return int(NodeStateFlag.RES | (NodeStateFlag.MAINT if reservation.has("MAINT") else 0))


def _with_reservations(cluster: Cluster, infos: list[NodeInfo | None]) -> list[NodeInfo | None]:
    """Nodes say that they are reserved, or under maintenance, while they are."""
    begun = sorted((each for each in cluster.reservations.values() if each.has_begun), key=lambda each: each.id)
    by_name = {info.name: info for info in infos if info is not None} if begun else {}
    for each in begun:
        for info in filter(None, map(by_name.get, each.nodes)):
            info.node_state |= _mark(each)
            info.resv_name = each.name
    return infos


def _unknown_load(version: int) -> Load:
    """The load of a node that has not told it: "N/A" to older clients, none to newer ones."""
    return Load(0, NO_VAL64) if version >= Version.V24_11 else _UNKNOWN_LOAD


def _nameless(node: Node) -> NodeInfo:
    """What stands in the place of a node that clients are not to show: partitions name nodes by their place."""
    return NodeInfo(
        node_state=state_word(node),
        next_state=NO_VAL,
        ext_sensors=_NO_SENSORS,
        select_nodeinfo=SelectNodeInfo(SELECT_CONS_TRES, 0, 0, None, 0.0),
    )


def one_node_response(
    cluster: Cluster, name: str | None, version: int, now_s: int, loads: Loads, show_flags: int = 0, hidden: int = 0
) -> NodeInfoResponse:
    """The node of this name (or host name); none at all where there is no such node, or it is in the mask `hidden`."""
    node = cluster.nodes.get(name or "")
    if node is None:
        node = next((other for other in cluster.nodes.values() if name and other.hostname == name), None)
    if node is None or hidden >> node.index & 1:
        return NodeInfoResponse(0, now_s, [], None)
    load = loads(node.name) or _unknown_load(version)
    infos = _with_reservations(cluster, [node_info(node, load, show_flags, cluster)])
    return NodeInfoResponse(1, now_s, _with_plans(cluster, _with_suspend_times(cluster, infos), version), None)


def hidden_nodes(cluster: Cluster, show_flags: int, closed: frozenset[str] = frozenset()) -> int:
    """Mask of the nodes that belong to partitions, all of them hidden, or `closed` to whoever asks."""
    if show_flags & ShowFlag.ALL:
        return 0
    hidden = visible = 0
    for partition in cluster.partitions.values():
        if partition.hidden or partition.name in closed:
            hidden |= partition.node_mask
        else:
            visible |= partition.node_mask
    return hidden & ~visible


def aliases(cluster: Cluster, job: Job) -> str | None:
    """`name:[address]:host` of those of a job's nodes whose places are in no slurm.conf; "TBD" until they are there."""
    nodes = [e for e in map(cluster.nodes.get, job.node_names) if e is not None and e.flags & _MOVABLE]
    if nodes and job.awaits_nodes:
        return "TBD"
    return ",".join(f"{e.name}:[{e.address or e.hostname or e.name}]:{e.hostname or e.name}" for e in nodes) or None


def state_word(node: Node) -> int:
    """Base state and flags as one number."""
    base = node.shown_state
    if base is NodeState.MIXED:
        base = NodeState.ALLOCATED
    elif base is NodeState.IDLE and node.jobs and node.flags & NodeFlag.DRAIN:
        base = NodeState.MIXED  # it is not drained while jobs are suspended on it
    return int(base) | int(node.flags) & _SHOWN_FLAGS


def node_info(node: Node, load: Load | None, show_flags: int = 0, cluster: Cluster = _NO_CLUSTER) -> NodeInfo:
    """The record of one node."""
    facts = node.facts
    load = load or _UNKNOWN_LOAD
    features = ",".join(node.features) or None
    active = features if node.active_features is None else ",".join(node.active_features) or None
    used = tres.amounts(cluster, "", node.taken_cpus, node.used.memory_mib, 0, tres.by_name(node.used_gres))
    unsaid = (BILLING,) if node.used.cpus else (BILLING, CPU)  # suspended jobs keep all but their CPUs
    used_tres = tres_text(cluster, used, *unsaid) or None
    used_cpus = min(node.taken_cpus, node.job_cpus)  # it may have had more; clients subtract without a sign
    threads = node.cpus_per_core
    system_cpus = sum((1 << threads) - 1 << core * threads for core in bits_of(node.system_cores))
    return NodeInfo(
        name=node.name,
        node_hostname=node.hostname or node.name,
        node_addr=node.address or node.name,
        bcast_address=node.bcast_address,
        port=node.port,
        next_state=NEXT_STATES.get(node.reboot.next_state, NO_VAL) if node.reboot is not None else NO_VAL,
        node_state=state_word(node),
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
        cpu_spec_list=describe(system_cpus) if system_cpus else None,
        mem_spec_limit=node.system_memory_mib,
        cpu_load=load.cpu_load,
        free_mem=load.free_memory_mib,
        energy=AcctGatherEnergy(current_watts=load.watts, ave_watts=load.mean_watts),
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
            SELECT_CONS_TRES, used_cpus, node.used.memory_mib, used_tres, float(node.taken_cpus)
        ),
        alloc_cpus=used_cpus,
        alloc_memory=node.used.memory_mib,
        alloc_tres_fmt_str=used_tres,
        arch=facts.arch if facts else None,
        os=facts.os if facts else None,
        features=features,
        features_act=active,
        gres=gres.of_node(node),
        gres_used=gres.used_on(node) if show_flags & ShowFlag.DETAIL else None,
        gres_drain="N/A" if show_flags & ShowFlag.DETAIL else None,
        comment=node.comment,
        extra=node.extra,
        instance_id=node.instance_id,
        instance_type=node.instance_type,
        ext_sensors=_NO_SENSORS,
        power=NO_VAL,
        tres_fmt_str=tres_text(cluster, tres.of_node(cluster, node), NODE),
    )
