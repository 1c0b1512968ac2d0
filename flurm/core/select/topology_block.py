"""The rules of topology/block: which nodes a job, or one segment of it, may combine.

Adjacent base blocks form the larger blocks of BlockSizes. A job must lie within one block of the smallest size that
holds it, and may touch only as many blocks of the next smaller size as it needs. With BlockSizes=4,16, a job of six
nodes runs in two base blocks of one block of 16. With --segment, these rules apply to each segment instead.

Among the allowed choices, low node weight comes first and then the tightest fit, which keeps empty blocks intact. Ties
go to the last block, as in Slurm. This module works on node masks; `packing` checks CPUs, memory and GRES.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from operator import or_
from typing import NamedTuple

from flurm.core.records.bits import lowest_bits
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.records.state_cache import StateCache
from flurm.core.records.topology import BLOCK, Topology
from flurm.core.select.node_names import expand
from flurm.core.select.request import ResourceRequest
from flurm.core.select.topologies import effective_topologies, topology_of

EXCLUSIVE_TOPO = 4
"""A value of `JobSpec.exclusive`."""
SPREAD_SEGMENTS, CONSOLIDATE_SEGMENTS = 1 << 43, 1 << 44
"""Bits of `JobSpec.bit_flags`."""


class BlockRequest(NamedTuple):
    """A job's options for placement in the named block topology."""

    topology: str
    segment_size: int
    spreads: bool
    consolidates: bool
    is_exclusive: bool


class Block(NamedTuple):
    """A block's node mask, and the masks of its blocks of the next smaller size and of its base blocks."""

    nodes: int
    children: tuple[int, ...]
    bases: tuple[int, ...]


class Level(NamedTuple):
    """All blocks of one size. A base block is its own only child."""

    size: int
    child_size: int
    blocks: tuple[Block, ...]


class BlockHierarchy:
    """A block topology as node masks. Its last level has one block of unlimited size."""

    def __init__(self, bases: tuple[int, ...], sizes: Sequence[int]) -> None:
        """Group the base blocks, given as node masks, into blocks of each size."""
        self.bases, self.base_size, self.nodes = bases, sizes[0], union(bases)
        self._levels = []
        for size, child_size in zip((*sizes, UNLIMITED), (sizes[0], *sizes), strict=True):
            blocks = (
                Block(union(group), tuple(map(union, _chunks(group, child_size // sizes[0]))), group)
                for group in _chunks(bases, size // sizes[0])
            )
            self._levels.append(Level(size, child_size, tuple(blocks)))

    def level_for(self, count: int) -> Level:
        """Return the level of the smallest blocks that are meant for `count` nodes."""
        return next((level for level in self._levels if level.size >= count), self._levels[-1])

    def widen(self, nodes: int) -> int:
        """Return a node mask together with all other nodes of the base blocks that it touches."""
        return nodes and nodes | union(base for base in self.bases if base & nodes)


_HIERARCHIES: StateCache[None, dict[str, BlockHierarchy]] = StateCache("settings node_order shape_version")


def hierarchies_of(cluster: Cluster) -> dict[str, BlockHierarchy]:
    """Return the cluster's block topologies by name."""
    if not (cluster.settings.switches or cluster.settings.topologies):
        return {}
    cache = _HIERARCHIES.for_state(cluster)
    if (result := cache.get(None)) is None:
        result = cache[None] = {
            name: _resolve(cluster, topology)
            for name, topology in effective_topologies(cluster).items()
            if topology.kind == BLOCK and topology.units and topology.block_sizes
        }
    return result


def _resolve(cluster: Cluster, topology: Topology) -> BlockHierarchy:
    members = ([name for name in expand(unit.nodes) if name in cluster.nodes] for unit in topology.units)
    return BlockHierarchy(tuple(map(cluster.mask_of, members)), topology.block_sizes)


def block_request_of(cluster: Cluster, request: ResourceRequest, partition: Partition) -> BlockRequest | None:
    """Return a job's block options, or None if its partition has no block topology."""
    if (
        not (hierarchies := hierarchies_of(cluster))
        or (name := topology_of(cluster, partition).name) not in hierarchies
    ):
        return None
    return BlockRequest(
        name,
        request.segment_size,
        spreads=bool(request.bit_flags & SPREAD_SEGMENTS),
        consolidates=bool(request.bit_flags & CONSOLIDATE_SEGMENTS),
        is_exclusive=request.exclusive == EXCLUSIVE_TOPO or partition.exclusive_topo,
    )


def union(masks: Iterable[int]) -> int:
    """Return the nodes that are in any of the masks."""
    return reduce(or_, masks, 0)


def _chunks(masks: tuple[int, ...], length: int) -> Iterator[tuple[int, ...]]:
    return (masks[first : first + length] for first in range(0, len(masks), length))


class BlockSearch(NamedTuple):
    """A search for nodes in one block topology. `by_weight` has the mask of each node weight, lowest first."""

    hierarchy: BlockHierarchy
    by_weight: tuple[int, ...]

    def unsegmented(self, count: int, available: int, required: int) -> Iterator[int]:
        """Yield the node masks from which a job of `count` nodes may be allocated, best first.

        For each block, exactly `count` nodes come first. All that the job may use there follow, in case those few lack
        CPUs or GRES.
        """
        level = self.hierarchy.level_for(count)
        for block in self._ranked(level.blocks, count, available, required):
            if nodes := self._take(level, block, count, available, required):
                yield nodes
                if (wider := _reachable(level, block, count, available, required)) != nodes:
                    yield wider

    def segmented(self, request: BlockRequest, count: int, available: int, required: int) -> Iterator[int]:
        """Yield masks of exactly `count` nodes that form whole segments, best first."""
        size, base_size = request.segment_size, self.hierarchy.base_size
        # Spread segments share no base block, so each counts as whole base blocks.
        extent = count // size * (size + -size % base_size) if request.spreads else count
        level = self.hierarchy.level_for(extent if request.consolidates else UNLIMITED)
        # The best place for the first segment decides between the enclosing blocks.
        untried = self._ranked(level.blocks, count, available, required)
        for first in self._ranked(self.hierarchy.level_for(size).blocks, size, available, 0):
            if block := next((block for block in untried if block.nodes & first.nodes), None):
                untried.remove(block)
                if nodes := self._take_segments(request, count, available & block.nodes, required):
                    yield nodes

    def _take_segments(self, request: BlockRequest, count: int, available: int, required: int) -> int:
        """Return `count` nodes in whole segments, or 0. Each block is used up before the next one."""
        size, chosen = request.segment_size, 0
        level = self.hierarchy.level_for(size)
        ranked = self._ranked(level.blocks, size, available, 0)
        for needs_required in (True, False) if required else (False,):
            for block in ranked:
                while chosen.bit_count() < count:
                    first = lowest_bits(required & available & block.nodes, size)
                    if (needs_required and not first) or not (
                        nodes := self._take(level, block, size, available, first)
                    ):
                        break
                    chosen |= nodes
                    available &= ~(self.hierarchy.widen(nodes) if request.spreads else nodes)
        return chosen if chosen.bit_count() == count and not required & ~chosen else 0

    def _ranked(self, blocks: tuple[Block, ...], count: int, available: int, required: int) -> list[Block]:
        """Return the blocks with `count` available nodes and all required ones, by weight and then tightest fit."""

        def rank(block: Block) -> tuple[int, int]:
            """Return the position of the block's lowest weight, and its number of available nodes."""
            nodes = block.nodes & available
            return next(n for n, group in enumerate(self.by_weight) if group & nodes), nodes.bit_count()

        large = (block for block in reversed(blocks) if (block.nodes & available).bit_count() >= count)
        return sorted((block for block in large if required & block.nodes == required), key=rank)

    def _take(self, level: Level, block: Block, count: int, available: int, required: int) -> int:
        """Return `count` nodes of a block, of the lowest possible weight and in few base blocks, or 0."""
        light = required
        for group in self.by_weight:
            light |= group & available & block.nodes
            if _reachable(level, block, count, light, required).bit_count() >= count:
                break
        else:
            return 0
        chosen = required
        while (missing := count - chosen.bit_count()) > 0:
            child = _best_fit(block.children, light, chosen, missing)
            base = _best_fit(block.bases, child, chosen, missing)
            for group in self.by_weight:
                chosen |= lowest_bits(base & group & ~chosen, count - chosen.bit_count())
        return chosen


def _best_fit(blocks: tuple[int, ...], available: int, chosen: int, missing: int) -> int:
    """Return the available nodes of a block in use, else of the smallest sufficient one, else of the largest."""
    options = (nodes for block in reversed(blocks) if (nodes := block & available) & ~chosen)
    return min(options, key=lambda e: (not e & chosen, e.bit_count() < missing, abs(e.bit_count() - missing)))


def _reachable(level: Level, block: Block, count: int, available: int, chosen: int) -> int:
    """Return the most available nodes of a block that a job of `count` nodes may use, given those already chosen.

    The result is 0 if the chosen nodes already touch too many of the block's children.
    """
    children = [child & available for child in block.children]
    children.sort(key=lambda nodes: (not nodes & chosen, -nodes.bit_count()))
    nodes = union(children[: -(-count // level.child_size)])
    return 0 if chosen & ~nodes else nodes
