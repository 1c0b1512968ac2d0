"""Decide whether changes made with `scontrol` survive when a controller starts or becomes the leader.

They survive unless the configuration files were edited. The state machine only compares the first word of two
fingerprints, the generation, so the leader decides here and proposes a command with the matching generation.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from flurm.bridge import configure, detected_hardware
from flurm.bridge.fingerprints import Fingerprint, has_portable_digest
from flurm.config.reconfigure import config_mtime_s
from flurm.config.records import Config, PartitionConfig
from flurm.core.commands import Configure
from flurm.core.configuration import CONFIGURED_NODE_FIELDS
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED

_IGNORED_BY_FIRST_RELEASE = frozenset({
    "bcast_address", "cpu_bind", "system_cores", "system_memory_mib", "max_cpus_per_socket", "node_sets",
    "cpus_per_gpu", "memory_per_gpu_mib", "suspend_time_s", "suspend_timeout_s", "resume_timeout_s",
    "powers_down_on_idle", "topology", "configured_topology",
})  # fmt: skip
"""The configured fields of nodes and partitions that 13b9d49 did not store."""


def preserve(command: Configure, config: Config, cluster: Cluster) -> Configure:
    """Adjust a `Configure` command to discard scontrol's changes only if the files were edited.

    `command` must have been built from `config`.
    """
    if not cluster.fingerprint:
        return command
    new, stored = Fingerprint.parse(command.fingerprint), Fingerprint.parse(cluster.fingerprint)
    if stored.is_from_first_release:
        return _from_first_release(command, config, cluster)
    if _is_edited(command, config, cluster):
        # The portable digest does not cover an edit of a newer key.
        return command.with_(keep_changes=new.generation != stored.generation)
    return _keep_changes(command, config, cluster)


def preserve_unless_redefined(command: Configure, config: Config, cluster: Cluster) -> Configure:
    """Adjust a `Configure` command to keep scontrol's changes if it defines the same nodes and partitions."""
    return command if redefines(command, cluster) else _keep_changes(command, config, cluster)


def redefines(command: Configure, cluster: Cluster) -> bool:
    """Return whether a command defines other nodes or partitions than the cluster's configuration."""
    return Fingerprint.parse(command.fingerprint).definitions != Fingerprint.parse(cluster.fingerprint).definitions


def _keep_changes(command: Configure, config: Config, cluster: Cluster) -> Configure:
    new, stored = Fingerprint.parse(command.fingerprint), Fingerprint.parse(cluster.fingerprint)
    not_deleted = tuple(partition for partition in command.partitions if partition.name in cluster.partitions)
    fingerprint = str(new._replace(generation=stored.generation))
    command = command.with_(fingerprint=fingerprint, partitions=not_deleted, keep_changes=True)
    return detected_hardware.apply_new_hardware(command, config, cluster)


def is_applied(command: Configure, cluster: Cluster) -> bool:
    """Return whether the cluster already has the fingerprint and all settings of a command."""
    return (
        command.fingerprint == cluster.fingerprint
        and command.accounting == cluster.accounting
        and command.scheduling == cluster.scheduling
        and command.settings == _stored_settings(command, cluster)
    )


def _is_edited(command: Configure, config: Config, cluster: Cluster) -> bool:
    """Return whether the configuration files were edited since the cluster was last configured."""
    new, stored = Fingerprint.parse(command.fingerprint), Fingerprint.parse(cluster.fingerprint)
    if new.release == stored.release:
        # Settings that differ although all keys are equal were only derived differently.
        return new.definitions != stored.definitions or (
            new.settings != stored.settings and new.shared != stored.shared
        )
    if new.definitions == stored.definitions or has_portable_digest(command.settings, config, stored.portable):
        return False
    # Another release may derive other settings from the same files, so hash the settings that it has stored.
    earlier = detected_hardware.with_stored_hardware(config, cluster)
    return not has_portable_digest(_stored_settings(command, cluster), earlier, stored.portable)


def _stored_settings(command: Configure, cluster: Cluster) -> Settings:
    """Return the cluster's settings without run-time changes of the power saving exclusions."""
    stored, configured = cluster.settings.power, command.settings.power
    if stored is None or configured is None:
        return cluster.settings
    return cluster.settings.with_(power=stored.with_(exclusions=configured.exclusions))


def _from_first_release(command: Configure, config: Config, cluster: Cluster) -> Configure:
    """Adjust a `Configure` command to keep scontrol's changes when upgrading from release 13b9d49.

    The result carries the stored nodes and partitions, completed by the keys that this first FLURM release ignored. If
    the configuration files were edited, the command is returned unchanged.
    """
    stored = Fingerprint.parse(cluster.fingerprint)
    variants = _first_release_variants(config)
    old_config = next(
        (variant for variant in variants if has_portable_digest(cluster.settings, variant, stored.portable)), None
    )
    node_fields: Iterable[str] = CONFIGURED_NODE_FIELDS
    if old_config is None:
        if not 0 < config_mtime_s(config) < cluster.configured_s:
            return command
        # The files have not been written since, so this release parses them, or detects the hardware, differently.
        old_config, node_fields = config, ("weight", "features", "active_features")
    old = configure.build_configure_command(old_config, now_s=command.now_s, keep_changes=True)
    nodes = tuple(
        _merge(before, now, cluster.nodes.get(now.name, now), node_fields)
        for before, now in zip(old.nodes, command.nodes, strict=True)
    )
    partitions = dict(sorted(cluster.partitions.items()))
    for before, now in zip(old.partitions, command.partitions, strict=True):
        if now.name in partitions:
            partitions[now.name] = _merge(before, now, partitions[now.name], Partition.__struct_fields__)
    # The state machine must take these records even if the generation happens to be the same.
    is_new_generation = Fingerprint.parse(command.fingerprint).generation != stored.generation
    return command.with_(nodes=nodes, partitions=tuple(partitions.values()), keep_changes=is_new_generation)


def _merge[R: (Node, Partition)](before: R, now: R, stored: R, fields: Iterable[str]) -> R:
    """Return a node or partition as it is configured `now`, keeping its run-time changes.

    One of `fields` was changed at run time if its `stored` value differs from the one configured `before`. Fields that
    FLURM's first release did not store are skipped.
    """
    values = {name: getattr(stored, name) for name in fields if name not in _IGNORED_BY_FIRST_RELEASE}
    return now.with_(**{name: value for name, value in values.items() if value != getattr(before, name)})


def _first_release_variants(config: Config) -> list[Config]:
    """List the configurations that FLURM's first release (13b9d49) may have parsed from these files."""
    slurmd = config.slurmd
    differences: tuple[Callable[[PartitionConfig], PartitionConfig], ...] = (
        # It read SuspendTime=INFINITE as unset.
        lambda partition: replace(partition, suspend_time=None) if partition.suspend_time == UNLIMITED else partition,
        # Partitions in flurm.toml did not inherit disable_root_jobs.
        lambda partition: (
            replace(partition, disable_root_jobs=False)
            if config.disable_root_jobs and not config.slurm_conf
            else partition
        ),
        # The embedded node did not join the partitions named in [flurm.slurmd].
        lambda partition: (
            replace(partition, nodes=partition.nodes[:-1])
            if partition.name in slurmd.partitions
            and not partition.all_nodes
            and partition.nodes[-1:] == (slurmd.node_name,)
            else partition
        ),
    )
    variants = [config.partitions]
    for undo in differences:
        variants += [tuple(map(undo, partitions)) for partitions in variants]
    return [replace(config, partitions=partitions) for partitions in dict.fromkeys(variants)]
