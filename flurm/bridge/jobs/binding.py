"""What tasks are bound to where their step does not say. The controller tells srun, which passes it on to the nodes."""

from flurm.config.cpu_binds import bits_of_binding
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import CpuBind

__all__ = ["usual_binding"]


def usual_binding(job: Job, cluster: Cluster, config: Config) -> int:
    """The CpuBind of the job's nodes where those that have one agree, else its partition's, else TaskPluginParam."""
    of_nodes = {node.cpu_bind for node in map(cluster.nodes.get, job.node_names) if node and node.cpu_bind}
    if len(of_nodes) == 1:
        return of_nodes.pop()
    partition = cluster.partitions.get(job.partition)
    if partition is not None and partition.cpu_bind:
        return partition.cpu_bind
    return bits_of_binding(config.task_binding) | (int(CpuBind.VERBOSE) if config.tells_task_binding else 0)
