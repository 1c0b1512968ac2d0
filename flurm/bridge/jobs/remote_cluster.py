"""Addresses for an srun or salloc on another cluster, whose slurm.conf lacks our controller and nodes."""

from msgspec.structs import replace

from flurm.bridge.nodes.addresses import resolve_node_address
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES
from protocol.versions import NEWEST


def remote_cluster_name(name: str | None, cluster: Cluster) -> str | None:
    """Return the cluster name from a request, or None if it is missing or names this cluster."""
    return name if name and ascii_lower(name) != ascii_lower(cluster.settings.cluster_name) else None


def with_remote_addresses(response: wire.Allocation, job: Job, cluster: Cluster, config: Config) -> wire.Allocation:
    """Return the allocation with the addresses of this controller and the job's nodes. Resolves names."""
    name, ctld = ascii_lower(cluster.settings.cluster_name), config.local_controller or config.all_controllers[0]
    record = wire.DbCluster(
        name=name, control_host=ctld.host, control_port=ctld.port, rpc_version=NEWEST, dimensions=1, flags=0,
        plugin_id_select=SELECT_CONS_TRES, fed_state=0,
    )  # fmt: skip
    site = cluster.registry.sites.get(name)
    # For a wildcard address, use the address that the accounting daemon has recorded.
    if record.control_host in _WILDCARD_ADDRESSES and site is not None and site.host:
        record.control_host = site.host
    addresses = [resolve_node_address(cluster.nodes[node]) for node in cluster.names_by_share(job)]
    return replace(
        response, has_working_cluster_rec=1, working_cluster_rec=record, has_node_addr=1, node_addr=addresses
    )


_WILDCARD_ADDRESSES = ("", "0.0.0.0", "::")  # noqa: S104  # only compared, not bound
