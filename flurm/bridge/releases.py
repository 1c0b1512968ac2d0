"""Where controllers of different releases decide differently: one function per difference, by the release that asks.

FLURM serves clients of all releases at once and answers each as the controller of its release would, where that costs
nothing. What only reads differently belongs to the `show_` modules; here is what is taken or refused. Seen were 22.05
and 24.11; where between them a difference began is not known, and 23.02 is taken for it.
"""

from __future__ import annotations

from flurm.node.filenames import usual_output
from protocol.versions import Version

__all__ = [
    "counts_tasks_on_nodes",
    "default_output",
    "fills_nodes_with_tasks",
    "lets_partitions_grow",
    "refuses_empty_partition",
    "refuses_mixed_separators",
    "refuses_what_never_fits",
]


def refuses_what_never_fits(version: int) -> bool:
    """Whether a submission is refused that is larger than its partitions, or waits for the outcome of an unknown job.

    22.05 takes both: the first waits (PartitionConfig, PartitionNodeLimit), the second has nothing to wait for.
    """
    return version >= Version.V23_02


def lets_partitions_grow(version: int) -> bool:
    """Whether a job that is larger than its partitions waits again, as for nodes that are to join: since 25.11.2."""
    return version >= Version.V25_11


def refuses_empty_partition(version: int) -> bool:
    """Whether `--partition=` is refused, as a template leaves it. 26.05 takes it for the default partition."""
    return version <= Version.V24_11


def refuses_mixed_separators(version: int) -> bool:
    """Whether a dependency with both `,` and `?` is refused. For 24.11 any one of its conditions is enough."""
    return version >= Version.V26_05


def fills_nodes_with_tasks(version: int) -> bool:
    """Whether salloc tells srun of --ntasks-per-node tasks for every node, though --ntasks has asked for fewer."""
    return version < Version.V23_02


def default_output(version: int, *, is_array_task: bool) -> str | None:
    """The output of a job that names none. Older nodes and clients fill it in; slurmstepd 26.05 dies without it."""
    if version <= Version.V24_11:
        return None
    return usual_output(is_of_array=is_array_task)


def counts_tasks_on_nodes(version: int) -> bool:
    """Whether a script has SLURM_TASKS_PER_NODE from the controller. slurmd 26.05 does not set it, as older ones do."""
    return version > Version.V24_11
