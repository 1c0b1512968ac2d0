"""Creates and updates the files of a managed host. `flurm.config.managed` describes their layout.

To found a cluster, stop any running controller, call `seed_cluster` and start the controller. To add a host, store its
keys, obtain a `ClusterConfig`, call `install_host` and start the daemon. A controller gets that value from
`flurm.bridge.cluster_config.current_cluster_config`, and can send it as JSON.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import tomlkit

from flurm.app import client_conf
from flurm.config import Config, ConfigError, load
from flurm.config.directories import has_controller_state
from flurm.config.managed import new_cluster
from flurm.config.managed.cache import CACHE_FILE, DEFAULT_TEXT, SOURCE_NAME, ClusterConfig
from flurm.config.managed.rules import FIXED_KEYS, HOST_KEYS, check_cluster_text, find_secrets
from flurm.config.nodes import controller_memory_mib
from flurm.config.records import NodeConfig
from flurm.config.toml_source import TomlSource
from flurm.portable import trusted_paths
from flurm.storage.files import write_atomically

MAX_DEFAULT_MEMORY_PER_CPU_MIB = 1024
_HEADER = "# The settings of this host. Use `flurm config` for those of the whole cluster.\n"
_HARDWARE_KEYS = ("cpus", "boards", "sockets", "cores_per_socket", "threads_per_core", "features", "gres", "weight")


def install_host(path: Path, host: Mapping[str, Any], cluster: ClusterConfig) -> Config:
    """Write a managed host's flurm.toml at `path`, its cache and its slurm.conf, and return its configuration.

    `host` holds keys of [flurm]. It needs `host_role`, an absolute `state_dir` and normally `munge_key`. A controller
    adds `controller_name`, `slurmctld_host` and, if it joins, `raft_bootstrap = False`. A node may add
    `slurmd = {"node_name": ...}`; it registers as a dynamic node unless the cluster settings declare it. All
    controllers must use the same `slurmctld_port`.

    Raises ConfigError before anything is written, or OSError or StorageError.
    """
    shared = TomlSource.parse(cluster.text, SOURCE_NAME).table
    # With these keys, a controller that has lost its state directory can still restore a backup.
    table = {**host, **{key: shared[key] for key in FIXED_KEYS if key in shared and key not in host}}
    state_dir = Path(load(None, overrides=table, cluster=cluster).state_dir)
    for directory in (state_dir, path.parent):
        os.close(trusted_paths.make_directory(directory))
    client_conf.write_cache(state_dir, cluster)
    mode = 0o600 if any(find_secrets(table)) else 0o644
    write_atomically(path, [(_HEADER + tomlkit.dumps({"flurm": table})).encode()], mode)
    config = load(path)
    client_conf.write(config)
    return config


def seed_cluster(path: Path, current: Config, host: Mapping[str, Any], shared: Mapping[str, Any]) -> Config:
    """Make this host the first controller of a managed cluster, and return its new configuration.

    The controller commits the cluster settings as a revision when it next starts.

    Args:
        path: The flurm.toml to write, which may be the one that `current` came from.
        current: The host's configuration so far. Its settings and directories are kept.
        host: Further keys for this host, at least `slurmctld_host`. Unless `embedded_node` is False, the host stays
            a compute node, under that address and with its running jobs.
        shared: Further keys for the whole cluster, such as `join_port`.

    Raises:
        ConfigError: The result would be invalid. Nothing has been written.
    """
    if current.slurm_conf is not None or len(current.controllers) > 1:
        raise ConfigError(
            "a cluster with a slurm.conf or several controllers cannot be converted; keep managing its files",
            file=current.source or "defaults",
        )
    written = TomlSource.read(current.source).table
    written.pop("controllers", None)
    local: dict[str, Any] = {"host_role": "controller"} | _take_host_keys(written, current)
    for key in ("controller_name", "state_dir", "log_dir", "spool_dir", "embedded_node"):
        local[key] = getattr(current, key)
    local |= host
    previous_text = current.cluster_text or DEFAULT_TEXT
    document = tomlkit.parse(previous_text)
    table = document.setdefault("flurm", {})
    # The defaults of these keys would depend on the user who reads the configuration.
    table.update({key: getattr(current, key) for key in ("cluster_name", "slurm_user", "slurmd_user", "owner_only")})
    stored = TomlSource.parse(previous_text, SOURCE_NAME).table
    merged = {key: stored.get(key, {}) | value for key, value in written.items() if isinstance(value, dict)}
    table.update(written | merged | dict(shared))
    node = current.node(current.slurmd.node_name) if local["embedded_node"] else None
    if not has_controller_state(current):
        document = tomlkit.parse(new_cluster.with_defaults(tomlkit.dumps(document)))
        table = document.setdefault("flurm", {})
    if "nodes" not in table and current.def_mem_per_cpu and not table.get("proportional_defaults"):
        # The default is derived from the declared nodes. Without one, each job would take all of a node's memory.
        limit = current.def_mem_per_cpu if node else MAX_DEFAULT_MEMORY_PER_CPU_MIB
        table.setdefault("def_mem_per_cpu", min(current.def_mem_per_cpu, limit))
    if node is not None:
        local["slurmd"] = {"node_name": node.name, **local.get("slurmd", {})}
        declared = load(None, overrides=local, cluster=ClusterConfig(tomlkit.dumps(document)))
        if declared.node(node.name) is None:
            entry = _node_table(node, local["slurmctld_host"])
            # The jobs of a converted machine may already need all of its memory.
            if current.slurmd.memory is None and not has_controller_state(current):
                entry["mem_spec_limit"] = controller_memory_mib(node.real_memory_mib)
            table.setdefault("nodes", tomlkit.aot()).append(entry)
    text = tomlkit.dumps(document)
    check_cluster_text(text)
    return install_host(path, local, ClusterConfig(text, is_seed=True, previous_text=previous_text))


def seed_defaults(config: Config) -> bool:
    """Cache the settings of a new cluster if a controller is about to create one without a slurm.conf.

    Return whether they were cached. The controller commits them as the first revision. Raises StorageError.
    """
    is_new = config.raft_bootstrap and not (has_controller_state(config) or Path(config.state_dir, CACHE_FILE).exists())
    if config.slurm_conf is not None or config.host_role is not None or not is_new:
        return False
    file_text = tomlkit.dumps({"flurm": TomlSource.read(config.source).table})
    client_conf.write_cache(config.state_dir, ClusterConfig(new_cluster.with_defaults(DEFAULT_TEXT, file_text)))
    return True


def _take_host_keys(table: dict[str, Any], config: Config) -> dict[str, Any]:
    """Remove the secrets and the keys of one host from the [flurm] table of `config`, and return them."""
    local = {key: table.pop(key) for key in list(table) if key in HOST_KEYS}
    local |= {key: getattr(config, key) for key in local if key != "slurmd"}  # This makes relative paths absolute.
    for first, *rest in list(find_secrets(table)):
        if first == "slurm":  # Nodes need the rest of this table.
            local.setdefault("slurm", {})[rest[0]] = table["slurm"].pop(rest[0], "")
        elif first in table:
            local[str(first)] = table.pop(str(first))
    return local


def _node_table(node: NodeConfig, address: str) -> dict[str, Any]:
    """Return the [[flurm.nodes]] entry by which all controllers know the first host's node."""
    values = msgspec.to_builtins(node)
    identity = {"name": node.name, "hostname": node.hostname, "address": address, "port": node.port}
    sizes = {"memory": node.real_memory_mib, "tmp_disk": node.tmp_disk_mib}
    return identity | sizes | {key: values[key] for key in _HARDWARE_KEYS if values[key]}
