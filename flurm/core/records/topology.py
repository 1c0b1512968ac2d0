"""The record of a named network topology."""

from flurm.core.records.nodes import Switch
from flurm.core.records.record import Record

FLAT, TREE, BLOCK = "flat", "tree", "block"
DEFAULT_NAME = "default"
"""The name of the only topology of a cluster that has no topology.yaml."""


class Topology(Record, frozen=True):
    """A switch tree, a list of blocks or a flat network, as in topology.yaml(5)."""

    name: str = DEFAULT_NAME
    kind: str = FLAT
    """The unsupported kinds "ring" and "torus3d" have no units, and therefore behave like a flat network."""
    is_default: bool = False
    """The value of `cluster_default`."""
    units: tuple[Switch, ...] = ()
    """All switches of a tree, or the base blocks without their aggregates, in file order. A unit may be empty."""
    block_sizes: tuple[int, ...] = ()
    """The block sizes in nodes, in ascending order. The first is the base block size."""
