"""Topology-aware node selection: use the lowest switch that fits and as few leaf switches as possible.

`candidate_masks` yields node masks in order of preference, and the caller takes the first that fits. As in Slurm's
topology/tree, the lowest switch with enough free nodes wins, and on one level the one with the fewest. Under a higher
switch, the leaves with the most free nodes come first. A job never spans switches without a common ancestor.

Jobs in a block topology follow `topology_block`. For advance reservations, and for jobs before machine version 6,
blocks are treated as strict switches: only the fewest blocks that could hold the request will do.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import NamedTuple

from flurm.core.records.nodes import Switch
from flurm.core.records.topology import Topology
from flurm.core.select.node_names import NodeListError, expand


class ResolvedSwitch(NamedTuple):
    """A switch's level, its node mask, and the node masks of the leaf switches under it."""

    level: int
    nodes: int
    leaves: tuple[int, ...]
    block_size: int = 0


class ResolvedTopology(NamedTuple):
    """A topology in effect, its non-empty switches or blocks as node masks, and the node sets that a job may span."""

    record: Topology
    switches: tuple[ResolvedSwitch, ...]
    islands: tuple[int, ...]


@lru_cache(maxsize=64)
def resolve_switches(switches: tuple[Switch, ...], node_order: tuple[str, ...]) -> tuple[ResolvedSwitch, ...]:
    """Return the switches that connect any of these nodes, with node masks, in configuration order."""
    index = {name: number for number, name in enumerate(node_order)}
    masks = {switch.name: _node_list_mask(switch.nodes, index) for switch in switches}
    leaves = [masks[switch.name] for switch in switches if switch.level == 0]
    return tuple(
        ResolvedSwitch(
            switch.level,
            masks[switch.name],
            tuple(leaf for leaf in leaves if leaf and not leaf & ~masks[switch.name]),
            switch.block_size,
        )
        for switch in switches
        if masks[switch.name]
    )


@lru_cache(maxsize=64)
def find_islands(switches: tuple[ResolvedSwitch, ...]) -> tuple[int, ...]:
    """Return the node sets that a job may span: one mask per top switch, and one for unconnected nodes."""
    tops: list[int] = []
    connected = 0
    for nodes in sorted({switch.nodes for switch in switches}, key=int.bit_count, reverse=True):
        if all(nodes & ~top for top in tops):
            tops.append(nodes)
            connected |= nodes
    return (*tops, ~connected)


def _node_list_mask(text: str, index: dict[str, int]) -> int:
    """Return the mask of the known nodes in a node list, or 0 if it is malformed."""
    try:
        names = expand(text)
    except NodeListError:
        return 0
    mask = 0
    for name in names:
        if name in index:
            mask |= 1 << index[name]
    return mask


def candidate_masks(
    switches: tuple[ResolvedSwitch, ...], candidates: int, required: int, min_nodes: int, max_leaves: int = 0
) -> Iterator[Iterable[int]]:
    """Yield a series of growing node masks for each suitable switch, best switch first.

    `max_leaves` limits the number of leaf switches; 0 means no limit.
    """
    if switches and switches[0].block_size:
        switches, max_leaves = _allowed_blocks(switches, required, min_nodes)
    options = []
    for position, switch in enumerate(switches):
        available = candidates & switch.nodes
        if (count := available.bit_count()) >= min_nodes and required & available == required:
            options.append((switch.level, count, position, available, switch.leaves))
    for level, _, _, available, leaves in sorted(options):
        if level == 0:
            yield (available,)
        else:
            yield _growing_masks([leaf & available for leaf in leaves], required, min_nodes, max_leaves)
    unconnected = candidates
    for switch in switches:
        unconnected &= ~switch.nodes
    if unconnected and not max_leaves and not required & ~unconnected:
        yield (unconnected,)


def _allowed_blocks(
    blocks: tuple[ResolvedSwitch, ...], required: int, min_nodes: int
) -> tuple[tuple[ResolvedSwitch, ...], int]:
    """Return the blocks that a job may use under topology/block, and how many base blocks it may span."""
    enough = min((block.block_size for block in blocks if block.block_size >= min_nodes), default=None)
    allowed = tuple(block for block in blocks if enough is None or block.block_size <= enough or required)
    required_leaves = sum(1 for block in allowed if not block.level and block.nodes & required)
    return allowed, max(-(-min_nodes // blocks[0].block_size), required_leaves)


def _growing_masks(leaves: list[int], required: int, min_nodes: int, max_leaves: int) -> Iterator[int]:
    """Yield unions of ever more leaf switches, adding those with required nodes first, then the largest."""
    leaves = [leaf for leaf in leaves if leaf]
    leaves.sort(key=lambda leaf: (not leaf & required, -leaf.bit_count()))
    mask = 0
    for count, leaf in enumerate(leaves, 1):
        if max_leaves and count > max_leaves:
            return
        mask |= leaf
        if count > 1 and not required & ~mask and mask.bit_count() >= min_nodes:
            yield mask
