"""Derives the configuration that managed hosts cache from the replicated state and the Raft membership."""

from __future__ import annotations

from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.records import Config, ControllerAddress
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Configuration


def current_cluster_config(config: Config, cluster: Cluster, members: Configuration) -> ClusterConfig:
    """Return the newest cluster settings and the voting controllers, as the controller with `config` knows them."""
    controllers = []
    # The membership of a former single machine still has its loopback address.
    addresses = members.addresses | {config.member_name: config.members()[config.member_name]}
    for name in sorted({*members.voters, *members.outgoing} & addresses.keys()) if config.host_role else ():
        host, _, raft_port = addresses[name].rpartition(":")
        controllers.append(ControllerAddress(host.strip("[]"), config.slurmctld_port, name, int(raft_port)))
    if config.is_seed or not cluster.config_history:
        return ClusterConfig(config.cluster_text or DEFAULT_TEXT, 0, tuple(controllers))
    latest = cluster.config_history[-1]
    return ClusterConfig(latest.text, latest.number, tuple(controllers))
