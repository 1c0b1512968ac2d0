"""Under `proportional_defaults`, a job that only asks for a number of GPUs gets them on one node.

Slurm may take `--gpus 2` from two nodes. The script then runs on the first, and silently trains on one GPU.
"""

from collections.abc import Iterator

from flurm.core.commands import SubmitJob
from flurm.core.jobs.access_checks import resolve_spec
from flurm.core.jobs.validation import validate_submission
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.select.demand import demand_of
from flurm.core.select.eligible import eligible_for
from flurm.core.select.feasibility_cache import cached_layout
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.node_names import NodeListError
from flurm.core.select.placement import fits_when_idle
from flurm.core.select.request import resource_request_of


def with_one_node(cluster: Cluster, command: SubmitJob) -> SubmitJob:
    """Limit a job that leaves its shape open to one node, provided that some node is large enough."""
    if not _leaves_shape_open(cluster, command.spec):
        return command
    limited = command.with_(spec=command.spec.with_(max_nodes=1))
    return (
        limited
        if validate_submission(cluster, limited) is None and fits_some_partition(cluster, limited.spec)
        else command
    )


def several_nodes_warnings(cluster: Cluster, command: SubmitJob) -> Iterator[str]:
    """Yield a warning for an accepted batch job that `with_one_node` could not limit."""
    if command.script.size and _leaves_shape_open(cluster, command.spec) and fits_some_partition(cluster, command.spec):
        yield (
            "warning: no node is large enough for the job, so it gets several; its script runs on the first and needs "
            "srun to use the GPUs of the others"
        )


def _leaves_shape_open(cluster: Cluster, spec: JobSpec) -> bool:
    """Return whether a job has --gpus, but no option that counts nodes or tasks."""
    return (
        cluster.settings.proportional_defaults
        and bool(spec.tres_per_job)
        and (spec.min_nodes, spec.max_nodes) == (1, None)
        and not (spec.num_tasks or spec.ntasks_per_tres or spec.ntasks_per_socket)
        and not (spec.tres_per_node or spec.tres_per_socket or "gres" in (spec.tres_per_task or ""))
    )


def fits_some_partition(cluster: Cluster, spec: JobSpec, nodes: int = -1) -> bool:
    """Return whether a valid job would fit one of its partitions if its nodes in the mask `nodes` were idle and up."""
    if any(name not in cluster.partitions for name in spec.partitions):  # One was created after this state.
        return False
    spec, layout = resolve_spec(cluster, spec), cached_layout(cluster)
    for partition in filter(None, map(cluster.partitions.get, spec.partitions)):
        try:
            demand = demand_of(cluster, resource_request_of(spec), partition)
        except KeyError, NodeListError, InvalidGresError:  # A held job may ask for what does not exist yet.
            return False
        eligible = eligible_for(layout, demand, partition) & nodes
        if (
            demand.min_nodes <= demand.max_nodes
            and not demand.required & ~nodes
            and fits_when_idle(demand, layout, eligible)
        ):
            return True
    return False
