"""The hardware of a single machine, which is part of its configuration although nobody has written it there.

It changes without an edit, for example when a new kernel leaves 1 MiB less memory. The fingerprint therefore omits it,
and the leader applies it without discarding what `scontrol` has changed.
"""

from msgspec.structs import replace

from flurm.config.records import Config, NodeConfig
from flurm.core.commands import Configure
from flurm.core.configuration import CONFIGURED_NODE_FIELDS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node

_HARDWARE = ("cpus", "boards", "sockets", "cores_per_socket", "threads_per_core", "real_memory_mib", "tmp_disk_mib")


def without_hardware(config: Config) -> Config:
    """Return the configuration with fixed values in place of those that follow the hardware."""
    if "def_mem_per_cpu" in config.detected_keys:
        config = replace(config, def_mem_per_cpu=None)
    return _with_hardware(config, NodeConfig(name=""))


def with_stored_hardware(config: Config, cluster: Cluster) -> Config:
    """Return the configuration with the hardware that the cluster has stored for this machine's node."""
    stored = cluster.nodes.get(config.nodes[-1].name) if config.detected_keys else None
    return config if stored is None else _with_hardware(config, stored)


def apply_new_hardware(command: Configure, config: Config, cluster: Cluster) -> Configure:
    """Extend a command that keeps run-time changes, so that it also applies this machine's hardware if that is new.

    The state machine takes a node's hardware only together with all other definitions. So the result restates those as
    the cluster has them now.
    """
    if with_stored_hardware(config, cluster).nodes == config.nodes:
        return command
    settings, stored_power = command.settings, cluster.settings.power
    if settings.power and stored_power:
        settings = settings.with_(power=settings.power.with_(exclusions=stored_power.exclusions))
    return command.with_(
        settings=settings,
        nodes=tuple(_with_stored_definition(node, cluster.nodes.get(node.name, node)) for node in command.nodes),
        partitions=tuple(partition for _, partition in sorted(cluster.partitions.items())),
        keep_changes=False,
    )


def _with_hardware(config: Config, source: Node | NodeConfig) -> Config:
    if not config.detected_keys:
        return config
    *declared, local = config.nodes
    return replace(config, nodes=(*declared, replace(local, **{name: getattr(source, name) for name in _HARDWARE})))


def _with_stored_definition(node: Node, stored: Node) -> Node:
    fields = {*CONFIGURED_NODE_FIELDS, "topology"} - {*_HARDWARE}
    if node.flags & NodeFlag.CLOUD:  # It keeps its present address anyway, and later returns to the configured one.
        fields -= {"address", "hostname"}
    return node.with_(**{name: getattr(stored, name) for name in fields})
