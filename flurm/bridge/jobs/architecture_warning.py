"""The warning about a job that may start on nodes of several architectures, although it was probably built for one."""

from collections.abc import Iterator
from functools import lru_cache

from flurm.core.commands import SubmitJob
from flurm.core.jobs.access_checks import resolve_spec
from flurm.core.nodes.architecture import architecture_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.select import features
from flurm.core.select.demand import demand_of
from flurm.core.select.eligible import eligible_for
from flurm.core.select.feasibility_cache import cached_layout
from flurm.core.select.free_resources import NodeLayout
from flurm.core.select.request import resource_request_of


def architecture_warnings(cluster: Cluster, command: SubmitJob) -> Iterator[str]:
    """Yield a warning for an accepted submission whose options leave the architecture open."""
    layout = cached_layout(cluster)
    if len(_nodes_by_architecture(layout)) < 2:
        return
    for component in (command, *command.other_components):
        if len(names := _open_architectures(cluster, layout, component.spec)) > 1:
            yield (
                f"warning: the job may run on {' or '.join(names)} nodes; choose with --constraint={names[0]}, or "
                f"accept any with --constraint='{'|'.join(names)}'"
            )
            return


def _open_architectures(cluster: Cluster, layout: NodeLayout, spec: JobSpec) -> list[str]:
    """Return the architectures of the nodes that fit a job, most common first, or none if the job has chosen."""
    masks = _nodes_by_architecture(layout)
    if spec.required_nodes or not features.names_in(spec.features).isdisjoint(masks):
        return []
    spec, eligible = resolve_spec(cluster, spec), 0
    for partition in filter(None, map(cluster.partitions.get, spec.partitions)):
        eligible |= eligible_for(layout, demand_of(cluster, resource_request_of(spec), partition), partition)
    counts = {name: (mask & eligible).bit_count() for name, mask in masks.items() if mask & eligible}
    return sorted(counts, key=lambda name: -counts[name])


@lru_cache(maxsize=1)
def _nodes_by_architecture(layout: NodeLayout) -> dict[str, int]:
    return features.masks_by_feature(
        ((name,), 1 << node.index) for node in layout.nodes if (name := architecture_of(node))
    )
