"""Compares configurations for a reconfigure.

Determines which changes apply to a running controller, which need a restart, and which settings all controllers of a
cluster must share.
"""

import hashlib
from pathlib import Path

import msgspec

from flurm.config.burst_buffer import burst_buffer_conf_path
from flurm.config.errors import ConfigError
from flurm.config.feature_helpers import helpers_conf_path
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.config.site_settings import SiteSettings
from flurm.config.slurm_values import RESTART_SETTINGS
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.lexer import Lexer

_UNREPORTED_KEYS = (
    frozenset({"source", "warnings", "cluster_text", "is_seed", "partitions_without_default_time", "detected_keys"})
    | frozenset(SiteSettings.__struct_fields__) - RESTART_SETTINGS
)
"""Keys not reported as changes. Settings derived from the raw text in `slurm` are covered by its change."""
_UNSHARED_KEYS = RESTART_SETTINGS | _UNREPORTED_KEYS | {"slurm_conf", "log_level", "slurm", "cgroup"}
"""Keys that may differ between controllers or apply only after a restart. `shared_digest` hashes `slurm` separately."""


class ConfigChange(msgspec.Struct, frozen=True):
    """A key whose value differs between two configurations.

    For a node or partition, the key includes its name, as in "nodes.n1".
    """

    key: str
    old: object
    new: object
    needs_restart: bool


def diff_configs(old: Config, new: Config) -> list[ConfigChange]:
    """Return the changes from `old` to `new`, in key order."""
    changes: list[ConfigChange] = []
    old = _copy_slurmd_heartbeat(new, old)
    for key in Config.__struct_fields__:
        before, after = getattr(old, key), getattr(new, key)
        if key in _UNREPORTED_KEYS or before == after:
            continue
        if key in ("nodes", "partitions"):
            changes += _diff_records(key, before, after)
        else:
            changes.append(ConfigChange(key, before, after, key in RESTART_SETTINGS))
    return changes


def keys_needing_restart(running: Config, loaded: Config) -> list[str]:
    """Return the keys that differ between the running and loaded configurations and need a restart."""
    return [change.key for change in diff_configs(running, loaded) if change.needs_restart]


def effective_config(old: Config, new: Config) -> Config:
    """Return the configuration after a reconfigure: `new`, with the `old` values of restart-only settings."""
    old = _copy_slurmd_heartbeat(new, old)
    retained = {key: getattr(old, key) for key in RESTART_SETTINGS if getattr(old, key) != getattr(new, key)}
    if not retained:
        return new
    texts = dict(new.slurm)
    for key in SLURM_CONF.keys:
        if key.setting in retained:
            texts.pop(key.name, None)
            texts |= {key.name: old.slurm[key.name]} if key.name in old.slurm else {}
    return msgspec.structs.replace(new, **retained, slurm=texts)


def shared_digest(config: Config) -> str:
    """Return a hash of the settings that must be identical on all controllers.

    Nodes and partitions are excluded because the cluster state holds them separately.
    """
    keys = [key for key in Config.__struct_fields__ if key not in _UNSHARED_KEYS and key not in ("nodes", "partitions")]
    data = msgspec.json.encode({key: getattr(config, key) for key in keys}, order="deterministic")
    texts = msgspec.json.encode(config.slurm, order="deterministic")
    return hashlib.sha256(data + texts).hexdigest()


def check_utf8(config: Config) -> None:
    """Raise ConfigError if a replicated setting is not valid UTF-8, which the Raft log requires."""
    try:
        shared_digest(config)
        msgspec.json.encode((config.nodes, config.partitions))
    except UnicodeEncodeError as error:
        escaped = error.object.encode(errors="surrogateescape").decode(errors="backslashreplace")
        file = config.slurm_conf or config.source or "defaults"
        raise ConfigError(f"expected values in UTF-8, found {escaped}", file=file) from None


def config_mtime_s(config: Config) -> int:
    """Return the latest modification time of the configuration's source files, or 0 without any."""
    paths = [path for path in (config.source, config.slurm_conf) if path is not None]
    paths += [str(burst_buffer_conf_path(config))] if config.burst_buffer_type else []
    paths += [str(helpers_conf_path(config))] if config.node_features_plugins else []
    if config.slurm_conf is not None:
        lexer = Lexer()
        for _ in lexer.lines(config.slurm_conf):
            pass
        paths += lexer.included
        paths += [str(Path(config.slurm_conf).with_name(name)) for name in ("topology.conf", "topology.yaml")]
    return max((int(Path(path).stat().st_mtime) for path in paths if Path(path).exists()), default=0)


def _copy_slurmd_heartbeat(new: Config, old: Config) -> Config:
    """Return `old` with the node daemon's heartbeat interval taken from `new`.

    That interval follows the cluster's and, unlike the rest of [flurm.slurmd], needs no restart.
    """
    slurmd = msgspec.structs.replace(old.slurmd, heartbeat_interval=new.slurmd.heartbeat_interval)
    return msgspec.structs.replace(old, slurmd=slurmd)


def _diff_records(
    key: str, before: tuple[NodeConfig | PartitionConfig, ...], after: tuple[NodeConfig | PartitionConfig, ...]
) -> list[ConfigChange]:
    """Return a change for each node or partition that was added, removed or modified."""
    old, new = ({record.name: record for record in records} for records in (before, after))
    names = dict.fromkeys([*old, *new])
    return [
        ConfigChange(f"{key}.{name}", old.get(name), new.get(name), False)
        for name in names
        if old.get(name) != new.get(name)
    ]


def check_file_not_empty(config: Config) -> None:
    """Raise ConfigError if flurm.toml is empty, as after a failed copy or on a full disk.

    An empty file would otherwise load as a valid single-machine cluster.
    """
    if config.source and Path(config.source).is_file() and not Path(config.source).stat().st_size:
        raise ConfigError(
            "the file is empty, possibly after a failed copy; to use the defaults for all settings, put a [flurm] "
            "line in it",
            file=config.source,
        )
