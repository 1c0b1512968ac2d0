"""The default CPU binding of a step. The controller sends it to srun, which passes it to the nodes."""

from flurm.config.cpu_bind import parse_cpu_bind
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol.constants import CpuBind


def default_cpu_bind(job: Job, cluster: Cluster, config: Config) -> int:
    """Return the CpuBind that the job's nodes agree on, else the partition's, else TaskPluginParam's.

    Nodes without a CpuBind are ignored.
    """
    node_bindings = {node.cpu_bind for node in map(cluster.nodes.get, job.node_names) if node and node.cpu_bind}
    if len(node_bindings) == 1:
        return node_bindings.pop()
    partition = cluster.partitions.get(job.partition)
    if partition is not None and partition.cpu_bind:
        return partition.cpu_bind
    return parse_cpu_bind(config.task_binding) | (int(CpuBind.VERBOSE) if config.tells_task_binding else 0)
