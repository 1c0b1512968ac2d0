"""The scheduler's decisions about nodes that must reboot before a job runs on them."""

from flurm.core.commands import StartDecision
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import JobSpec
from flurm.core.select import changeable_features
from flurm.core.select.demand import Demand


def unbootable_nodes(cluster: Cluster) -> int:
    """Return the mask of the nodes that cannot reboot now although their cores may be free."""
    return cluster.mask_of(
        [
            node.name
            for node in cluster.nodes.values()
            if node.job_boot or any(cluster.jobs[job_id].state is JobState.SUSPENDED for job_id in node.jobs)
        ]
    )


def with_boots(cluster: Cluster, start: StartDecision, spec: JobSpec, demand: Demand) -> StartDecision:
    """Add the reboots that a job start needs. Other jobs may share the nodes once the job holds them."""
    settings, helpers, boots = cluster.settings, cluster.settings.feature_helpers, []
    wanted = changeable_features.alternatives(settings, spec.features)
    for node in cluster.nodes_in(start.allocation.node_mask & demand.boot_nodes):
        features = (changeable_features.features_to_activate(settings, node, wanted) if wanted else None) or ()
        is_active = changeable_features.active_features(settings, node).issuperset(features)
        # A request that names only rebootless features would turn --reboot into a no-op.
        boots.append((node.name, () if is_active and helpers and helpers.are_rebootless(features) else features))
    allocation = start.allocation if demand.whole_nodes else start.allocation.with_(whole_nodes=False)
    return start.with_(allocation=allocation, boots=tuple(boots))
