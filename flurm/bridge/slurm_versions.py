"""Behaviour that differs between Slurm versions, as one function of the protocol version per difference.

FLURM serves clients of all versions at once and, where this is cheap, responds as the controller of the client's
version would. This module covers accepting and rejecting requests; display differences are in `flurm.bridge.info`.
Versions 22.05 and 24.11 were observed. A difference between them is assumed to begin with 23.02.
"""

from flurm.slurm.launch.filenames import default_output_pattern
from protocol.versions import Version


def rejects_unsatisfiable_jobs(version: int) -> bool:
    """Return whether to reject a job that exceeds its partitions or depends on an unknown job.

    22.05 accepts both: the first stays pending (PartitionConfig, PartitionNodeLimit), and the second does not wait.
    """
    return version >= Version.V23_02


def queues_oversized_jobs(version: int) -> bool:
    """Return whether a job larger than its partitions waits for more nodes, as until 23.11 and since 25.11.2."""
    return version <= Version.V23_11 or version >= Version.V25_11


def rejects_empty_partition(version: int) -> bool:
    """Return whether to reject an empty `--partition=`, as left by a template. 26.05 uses the default."""
    return version <= Version.V24_11


def rejects_mixed_separators(version: int) -> bool:
    """Return whether to reject a dependency with both `,` and `?`. 24.11 treats all conditions as OR."""
    return version >= Version.V26_05


def fills_nodes_with_tasks(version: int) -> bool:
    """Return whether salloc gives srun --ntasks-per-node tasks on every node even if --ntasks is lower."""
    return version < Version.V23_02


def default_output(version: int, *, is_array_task: bool) -> str | None:
    """Return the default stdout pattern of a job, or None if nodes and clients fill it in themselves.

    slurmstepd 26.05 crashes without one.
    """
    if version <= Version.V24_11:
        return None
    return default_output_pattern(is_array_task=is_array_task)


def controller_sets_tasks_per_node(version: int) -> bool:
    """Return whether the controller must set SLURM_TASKS_PER_NODE, which slurmd 26.05 no longer does."""
    return version > Version.V24_11
