"""Keeps each version of a data set on two nodes, and deletes those that are removed.

Each node reports periodically what it holds, and `revise` says how that changes a version's record. The node's orders
follow from the records. It deletes a complete copy only if the record says so, never because there is no record: the
cluster's state may come from an older backup.
"""

from collections.abc import Container, Mapping
from typing import NamedTuple

from immutables import Map

from flurm.core.commands import RecordInputSupport, ReviseDataVersions
from flurm.core.effects import ScheduleSoon
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import Node
from flurm.core.records.storage import DataVersion
from flurm.core.storage import data_sets

WANTED_COPIES = 2
AWAY_S = 300
"""How long a holder may be down before its copies are replaced. A reboot takes less."""
PRECEDENCE_S = 15
"""How long a new version is left to the holders of earlier ones, which have most of its files."""
UPLOAD_LIFETIME_S = 7 * 86400

Revision = tuple[DataVersion, DataVersion | None]
"""A record and its replacement, or None to delete it."""


class Holdings(NamedTuple):
    """A node's report on its store."""

    node: str
    digests: Mapping[str, str]
    """The digest of each copy by version ID, or "" if it is incomplete."""
    room_bytes: int
    declined: Container[str] = ()
    """The versions that it has recently failed to copy."""


def is_up(cluster: Cluster, name: str) -> bool:
    """Return whether a node's daemon is expected to answer. A drained node still holds data."""
    return name in cluster.nodes and cluster.nodes[name].is_up


def machine_of(cluster: Cluster, name: str) -> str:
    """Return what the nodes on one machine have in common."""
    return cluster.nodes[name].endpoint.rpartition(":")[0]


def lacks_copies(cluster: Cluster, version: DataVersion, now_s: int) -> bool:
    """Return whether a version needs another copy, and has a holder to copy it from."""
    up = [name for name in version.holders if is_up(cluster, name)]
    away = (node for name in version.holders if name not in up and (node := cluster.nodes.get(name)))
    expected_back = sum(node.state is not NodeState.DOWN or now_s - node.reason_s < AWAY_S for node in away)
    return bool(version.number and up) and len(up) + expected_back < WANTED_COPIES


def revise(cluster: Cluster, holdings: Holdings, now_s: int) -> list[Revision]:
    """Return the changes that a node's report calls for."""
    versions = sorted(cluster.data_versions.values(), key=lambda version: (version.size, version.id))
    has_removed = any(version.is_removed and version.number and version.holders for version in versions)
    in_use = data_sets.used_by(cluster, (*cluster.pending, *cluster.active)) if has_removed else set()
    is_copying = any(version.copying_to == holdings.node for version in versions)
    revisions: list[Revision] = []
    for old in versions:
        new = _follow_report(cluster, old, holdings)
        if not new.number and now_s - new.created_s > UPLOAD_LIFETIME_S:
            new = new.with_(is_removed=True)
        if new.is_removed and new.id not in in_use:
            new = _discard(new, (*new.holders, new.copying_to)).with_(copying_to="")
            if not new.discarding:
                revisions.append((old, None))
                continue
        elif not is_copying and _should_copy(cluster, new, holdings, now_s):
            new, is_copying = new.with_(copying_to=holdings.node), True
        elif holdings.node in [name for name in new.holders if is_up(cluster, name)][WANTED_COPIES:]:
            new = _discard(new, (holdings.node,))
        if new != old:
            revisions.append((old, new))
    return revisions


def _follow_report(cluster: Cluster, version: DataVersion, holdings: Holdings) -> DataVersion:
    """Make a record agree with what the node holds, and forget the nodes that have left the cluster."""
    node, digest = holdings.node, holdings.digests.get(version.id)
    holders = [name for name in version.holders if name in cluster.nodes]
    discarding = [name for name in version.discarding if name in cluster.nodes and (name != node or digest is not None)]
    if version.number and digest != version.digest:
        holders = [name for name in holders if name != node]
    elif version.number and node not in holders + discarding:
        holders.append(node)
    has_stopped = version.copying_to == node and (node in holders or version.id in holdings.declined)
    copying_to = version.copying_to if is_up(cluster, version.copying_to) and not has_stopped else ""
    return version.with_(holders=tuple(holders), discarding=tuple(discarding), copying_to=copying_to)


def _discard(version: DataVersion, nodes: tuple[str, ...]) -> DataVersion:
    holders = tuple(name for name in version.holders if name not in nodes)
    return version.with_(holders=holders, discarding=tuple(sorted({*version.discarding, *nodes} - {""})))


def _should_copy(cluster: Cluster, version: DataVersion, holdings: Holdings, now_s: int) -> bool:
    node = holdings.node
    if version.copying_to or node in version.holders + version.discarding or version.id in holdings.declined:
        return False
    if not (is_up(cluster, node) and lacks_copies(cluster, version, now_s)):
        return False
    if machine_of(cluster, node) in (machine_of(cluster, name) for name in version.holders):
        return False
    related = data_sets.owned_by(cluster, version.owner, version.name)
    preferred = {name for other in related if other.number for name in other.holders if is_up(cluster, name)}
    if node in preferred:
        return True
    has_waited = preferred <= set(version.holders) or now_s - version.created_s >= PRECEDENCE_S
    return has_waited and version.size <= holdings.room_bytes


def apply_revisions(cluster: Cluster, command: ReviseDataVersions) -> Outcome:
    """Replace the records that have not changed since the leader read them."""
    table = cluster.data_versions
    for old, new in command.revisions:
        if table.get(old.id) == old:
            table = table.delete(old.id) if new is None else table.set(old.id, new)
    return Outcome(cluster.with_(data_versions=table))


def fetches_inputs(cluster: Cluster, node: Node) -> bool:
    """Return whether a node's daemon has reported, since it started, that it fetches jobs' inputs."""
    return node.facts is None or cluster.input_nodes.get(node.name) == node.facts.daemon_start_s


def record_input_support(cluster: Cluster, command: RecordInputSupport) -> Outcome:
    """Let jobs with inputs use a node, and forget the nodes that have left the cluster."""
    table = cluster.input_nodes.set(command.node, command.daemon_start_s)
    if len(table) > len(cluster.nodes):
        table = Map({name: start_s for name, start_s in table.items() if name in cluster.nodes})
    return Outcome(cluster.with_(input_nodes=table), effects=(ScheduleSoon(),))
