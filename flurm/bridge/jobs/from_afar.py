"""What an srun or salloc on another cluster has to be told with an allocation: its slurm.conf knows neither the
controller that has the job nor the nodes."""

from __future__ import annotations

from msgspec.structs import replace

from flurm.bridge.nodes.addresses import address_of
from flurm.config.records import Config
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import SELECT_CONS_TRES
from protocol.versions import NEWEST

__all__ = ["other_cluster", "with_the_way"]


def other_cluster(named: str | None, cluster: Cluster) -> str | None:
    """The cluster that a request says it comes from, unless that is this one."""
    return named if named and lowered(named) != lowered(cluster.settings.cluster_name) else None


def with_the_way(told: wire.Allocation, job: Job, cluster: Cluster, config: Config) -> wire.Allocation:
    """The allocation, with the addresses of this controller and of the job's nodes. Names are looked up."""
    name, own = lowered(cluster.settings.cluster_name), config.own_address or config.all_controllers[0]
    record = wire.DbCluster(
        name=name, control_host=own.host, control_port=own.port, rpc_version=NEWEST, dimensions=1, flags=0,
        plugin_id_select=SELECT_CONS_TRES, fed_state=0,
    )  # fmt: skip
    site = cluster.registry.sites.get(name)
    if record.control_host in _EVERY_ADDRESS and site is not None and site.host:
        record.control_host = site.host
    addresses = [address_of(cluster.nodes[each]) for each in cluster.names_by_share(job)]
    return replace(told, has_working_cluster_rec=1, working_cluster_rec=record, has_node_addr=1, node_addr=addresses)


_EVERY_ADDRESS = ("", "0.0.0.0", "::")  # noqa: S104 where a controller listens there, the accounting daemon knows better
