"""Builds a validated `Config` from flurm.toml, the slurm.conf that it names, and overrides.

From lowest to highest precedence, the sources are this machine's defaults, slurm.conf or the stored cluster settings,
flurm.toml and command-line overrides. The tables in settings.py validate values from all sources.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

import flurm.config.burst_buffer as burst_buffer
import flurm.config.fair_sharing as fair_sharing
import flurm.config.from_slurm as from_slurm
import flurm.config.lint as lint
import flurm.config.mcs as mcs
import flurm.config.nodes as nodes
import flurm.config.power as power
import flurm.config.settings as settings
import flurm.config.site_cache as site_cache
import flurm.config.slurm_table as slurm_table
import flurm.config.toml_lines as toml_lines
from flurm.config.directories import SYSTEM_DIRECTORIES, default_directory
from flurm.config.errors import closest_match
from flurm.config.hostnames import find_local_nodes
from flurm.config.machine import Machine, detect_machine
from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig, SlurmdConfig
from flurm.config.roles import ConfigRole
from flurm.config.toml_source import TomlSource, display_value
from flurm.config.values import name as parse_name
from flurm.config.values import port as parse_port
from flurm.config.values import strings
from flurm.portable.machine import disk_mib
from protocol.hostlist import expand

if TYPE_CHECKING:
    from flurm.config.managed.cache import ClusterConfig

SYSTEM_CONFIG_FILES = ("/etc/flurm/flurm.toml",)
SYSTEM_STATE_DIR = "/var/lib/flurm"
"""The state directory of the system-wide cluster, which root starts without setting state_dir."""


def find_config_file() -> str | None:
    """Return $FLURM_CONF, else the first standard flurm.toml that exists, else None."""
    env_path = os.environ.get("FLURM_CONF")
    return env_path or next((path for path in SYSTEM_CONFIG_FILES if Path(path).is_file()), None)


class ConfigFile:
    """The configuration file of a running daemon.

    A daemon that started without one looks for it again at each reconfigure. Once a file has loaded, it stays the
    daemon's file, so deleting it is an error and not a return to the defaults.
    """

    def __init__(self, path: str | Path | None) -> None:
        """Remember the path of a daemon's flurm.toml without reading it. With None, `load` searches for it."""
        self._path = path

    def load(self, **options: Any) -> Config:
        """Load the daemon's flurm.toml, passing `options` to `flurm.config.load`. Raises ConfigError."""
        config = load(self._path or find_config_file(), **options)
        self._path = config.source
        return config


def load(
    path: str | Path | None,
    *,
    overrides: Mapping[str, object] | None = None,
    machine: Machine | None = None,
    role: ConfigRole = ConfigRole.CONTROLLER,
    cluster: ClusterConfig | None = None,
) -> Config:
    """Load and validate the configuration at `path`. With None, configure a single-machine cluster.

    Args:
        overrides: TOML values by key of [flurm]. Nested keys are dotted, as in "slurmd.cpus".
        machine: This host's hardware and user. Detected by default.
        role: The kind of program that reads the configuration.
        cluster: The stored cluster settings to use instead of the cached ones. A slurm.conf takes their place.

    Raises:
        ConfigError: The configuration is invalid.
    """
    file = TomlSource.read(path)
    file.override(overrides or {})
    return _ConfigBuilder(file, machine or detect_machine(), role).build(cluster)


def reload_with(config: Config, cluster: ClusterConfig) -> Config:
    """Load the file that `config` came from again, with other stored settings. Raises ConfigError."""
    machine = detect_machine()
    if config.host_role is None and config.controller_name == config.slurmd.node_name:
        machine = msgspec.structs.replace(machine, hostname=config.controller_name)  # It may be an earlier host name.
    return load(config.source, cluster=cluster, machine=machine)


class _ConfigBuilder:
    """A single-use builder that holds the inputs and warnings while a `Config` is assembled."""

    def __init__(self, file: TomlSource, machine: Machine, role: ConfigRole) -> None:
        """Prepare to build a `Config` from a flurm.toml (`file`) and this host's defaults (`machine`).

        `role` is the kind of program that reads the configuration.
        """
        self.file, self.machine, self.role = file, machine, role
        self.warnings: list[str] = []

    def build(self, cluster: ClusterConfig | None) -> Config:
        """Merge the machine's defaults, slurm.conf, flurm.toml and overrides into a validated `Config`."""
        managed = self._merge_cluster_config(cluster)
        explicit = self.file.parse_table(self.file.table, settings.CLUSTER, (), tuple(settings.CLUSTER_TABLES))
        slurm_table.check_option_lists(explicit, self.file, self.warnings)
        site = self._load_slurm_conf()
        base: dict[str, Any] = _machine_defaults(self.machine) | (site.settings if site else {})
        if "slurmctld_port" in explicit and explicit["slurmctld_port"] != base.get("slurmctld_port"):
            base["slurmctld_port_count"] = 1  # A port range in slurm.conf applies only with its own first port.
        texts = slurm_table.read_slurm_table(self.file, self.warnings)
        if site is None:
            import flurm.config.host_defaults as host_defaults  # Commands that read a slurm.conf never need it.

            texts = host_defaults.missing_from({*texts, *explicit}) | texts
        if explicit.get("fair_sharing"):
            base, texts = base | fair_sharing.preemption_defaults(explicit), fair_sharing.SLURM_DEFAULTS | texts
        base |= explicit
        if texts:
            base["slurm"] = dict(base.get("slurm", {})) | texts
            base |= slurm_table.parse_shared_settings(texts)
        if "cgroup" in self.file.table:
            base["cgroup"] = slurm_table.read_cgroup_table(self.file) | base.get("cgroup", {})
        base |= self._derive_heartbeat_timeout(base, explicit) | self._resolve_paths(base, site)
        slurm_user = base["slurm_user"] if site or "slurm_user" in explicit else None
        base.setdefault("probe_nodes_on_failure", site is None)
        base.setdefault("owner_only", _is_personal(self.machine, slurm_user))
        base["slurmd"] = self._build_slurmd_config(base)
        base["controllers"] = self._resolve_controllers(base, site)
        base |= {"source": None if self.file.name == "defaults" else self.file.name}
        config = Config(**base, **managed)
        config = self._with_nodes_and_partitions(config, site, "embedded_node" in explicit)
        if "partition_defaults" in self.file.table:
            from flurm.config.partition_defaults import read_partition_defaults  # Most clients never need it.

            defaults = read_partition_defaults(self.file, [item.name for item in config.partitions], self.warnings)
            config = msgspec.structs.replace(config, partition_defaults=defaults)
        if site is None and self.role is not ConfigRole.COMMAND:
            from flurm.config.toml_topology import read_topologies  # Clients never need it.

            config = msgspec.structs.replace(config, topologies=read_topologies(self.file, config, self.warnings))
        self._check_consistency(config)
        power.check_power_saving(config, self.warnings)
        if config.node_features_plugins and self.role is not ConfigRole.COMMAND:
            from flurm.config.feature_helpers import apply_helpers_conf  # Clients never need it.

            config = apply_helpers_conf(config, self.warnings)
        if self.role is ConfigRole.CONTROLLER:
            config = burst_buffer.apply_burst_buffer_conf(config, self.warnings)
            self.warnings += lint.lint_config(config)
            self.warnings += mcs.mcs_warnings(config)
        return msgspec.structs.replace(config, warnings=tuple(self.warnings))

    def _merge_cluster_config(self, cluster: ClusterConfig | None) -> dict[str, Any]:
        """Without a slurm.conf, merge the stored settings into the file and return the attributes that record them."""
        table = self.file.table
        if "host_role" in table and ("slurm_conf" in table or "state_dir" not in table):
            raise self.file.error("a managed host needs state_dir and cannot have slurm_conf", ("host_role",))
        if "slurm_conf" in table or (self.role is ConfigRole.COMMAND and not self._locates_state_dir()):
            return {}
        from flurm.config.managed import cache

        if cluster is None:
            state_dir = self._state_dir(table)
            may_exist = "host_role" in table or os.access(state_dir, os.X_OK)
            cluster = cache.read_cache(state_dir) if may_exist else cache.ClusterConfig()
        if cluster.is_seed and "host_role" not in table:
            cluster = cache.ClusterConfig(cluster.previous_text)
        cache.merge_into(self.file, cluster, self.machine.hostname)
        if self.role is ConfigRole.CONTROLLER:
            from flurm.config.managed.rules import describe_exposed_secrets

            self.warnings += describe_exposed_secrets(cluster.text)
        return {"cluster_text": cluster.text, "is_seed": cluster.is_seed}

    def _locates_state_dir(self) -> bool:
        """Return whether a command can tell from the file alone where its cluster's state directory is.

        Otherwise `flurm.config.discovery` decides, which must not wait for a hung home directory.
        """
        if self.file.name in SYSTEM_CONFIG_FILES:
            return self.machine.is_root or "state_dir" in self.file.table
        return self.file.name != "defaults" or "host_role" in self.file.table

    def _state_dir(self, values: Mapping[str, Any]) -> str:
        """Return the absolute path of the state directory in `values`, or of the current user's default."""
        default = SYSTEM_STATE_DIR if self.machine.is_root else f"{self.machine.state_home}/flurm"
        return self._absolute_path(str(values.get("state_dir") or default))

    def _load_slurm_conf(self) -> from_slurm.SiteConfig | None:
        """Load the slurm.conf that the `slurm_conf` key names, or return None if the key is unset."""
        configured = self.file.table.get("slurm_conf")
        if configured is None:
            return None
        if not isinstance(configured, str):
            raise self.file.error("expected a path", ("slurm_conf",), configured)
        for table_name in ("nodes", "partitions"):
            if table_name in self.file.table:
                raise self.file.error(
                    "cannot be combined with slurm_conf; define nodes and partitions in the slurm.conf instead",
                    (table_name,),
                )
        if "topology_yaml" in self.file.table:
            raise self.file.error(
                "cannot be combined with slurm_conf; put a topology.yaml next to the slurm.conf", ("topology_yaml",)
            )
        path = self._absolute_path(configured)
        if not Path(path).is_file():
            raise self.file.error("file not found; expected the path of a slurm.conf", ("slurm_conf",), configured)
        if self.role is ConfigRole.COMMAND:
            return site_cache.load_for_command(path, self.machine, self.warnings)
        return from_slurm.load_site_config(path, self.machine, self.warnings, self.role)

    def _derive_heartbeat_timeout(self, base: Mapping[str, Any], explicit: Mapping[str, object]) -> dict[str, int]:
        """Return `heartbeat_timeout` as interval times `node_down_threshold`, or {} to keep a configured one."""
        interval, missed = (
            base.get(key, getattr(Config(), key)) for key in ("heartbeat_interval", "node_down_threshold")
        )
        if "heartbeat_timeout" in explicit or ("heartbeat_timeout" in base and missed == Config().node_down_threshold):
            return {}
        return {"heartbeat_timeout": interval * missed}

    def _resolve_paths(self, base: Mapping[str, Any], site: from_slurm.SiteConfig | None) -> dict[str, str]:
        """Return the absolute paths of directories and key files, using the current user's defaults if unset."""
        state = self._state_dir(base)
        defaults = {"log_dir": f"{state}/log", "spool_dir": f"{state}/spool", "checkpoint_dir": f"{state}/checkpoint"}
        if self.machine.is_root and state == SYSTEM_STATE_DIR and not (site and "state_dir" in site.settings):
            for key in SYSTEM_DIRECTORIES.keys() - base.keys():
                defaults[key] = default_directory(
                    key, defaults[key], self.warnings, state_dir_is_explicit="state_dir" in base
                )
        directories = {key: self._absolute_path(base.get(key, value)) for key, value in defaults.items()}
        optional = ("accounting_archive_dir", "jwks", "jwt_key", "munge_key", "munge_socket", "slurm_key")
        web = ("http_certificate", "http_key", "oidc_client_secret_file")
        files = {key: self._absolute_path(base[key]) for key in (*optional, *web) if base.get(key)}
        tls = {"raft_ca": "ca.pem", "raft_certificate": "cert.pem", "raft_key": "key.pem"}
        files |= {key: self._absolute_path(base.get(key, f"{state}/tls/{name}")) for key, name in tls.items()}
        return {"state_dir": state} | directories | files

    def _absolute_path(self, text: str) -> str:
        """Expand `~` and resolve a path relative to the configuration file's directory."""
        directory = Path() if self.file.name == "defaults" else Path(self.file.name).parent
        return os.path.normpath((directory / Path(text).expanduser()).absolute())

    def _build_slurmd_config(self, base: Mapping[str, Any]) -> SlurmdConfig:
        """Build the node daemon's settings from [flurm.slurmd] and the cluster-wide defaults."""
        table = self.file.table.get("slurmd", {})
        if not isinstance(table, dict):
            raise self.file.error("expected a table [flurm.slurmd]", ("slurmd",), display_value(table))
        values: dict[str, Any] = {
            "node_name": self.machine.hostname,
            "slurmd_port": base.get("slurmd_port", 6818),
            "spool_dir": base.get("slurm", {}).get("SlurmdSpoolDir") or f"{base['spool_dir']}/slurmd",
            "heartbeat_interval": base.get("heartbeat_interval", 30000),
        } | self.file.parse_table(table, settings.SLURMD, ("slurmd",), ("controllers",))
        values["spool_dir"] = self._absolute_path(values["spool_dir"])
        values["controllers"] = self._parse_addresses(table.get("controllers", []), ("slurmd", "controllers"), 6817)
        return nodes.without_detected_topology(SlurmdConfig(**values), self.machine)

    def _resolve_controllers(
        self, base: Mapping[str, Any], site: from_slurm.SiteConfig | None
    ) -> tuple[ControllerAddress, ...]:
        """Return the controllers from flurm.toml, or from slurm.conf if flurm.toml does not list them."""
        if "controllers" not in self.file.table:
            return site.controllers if site else ()
        return self._parse_addresses(self.file.table["controllers"], ("controllers",), base.get("slurmctld_port", 6817))

    def _parse_addresses(
        self, entries: object, key_path: toml_lines.Path, default_port: int
    ) -> tuple[ControllerAddress, ...]:
        """Parse the list of controller addresses at `key_path` in flurm.toml. Raises ConfigError."""
        expected = 'expected a list of ["host", port], "host:port" or { name, host, port, raft_port } with host = "..."'
        if not isinstance(entries, list | tuple):
            raise self.file.error(expected, key_path, display_value(entries))
        return tuple(self._parse_address(entry, key_path, default_port, expected) for entry in entries)

    def _parse_address(self, value: object, key_path: toml_lines.Path, port: int, expected: str) -> ControllerAddress:
        """Parse a controller address given as a table, a [host, port] pair or a "host:port" string."""
        extra: dict[str, Any] = {}
        match value:
            case {"host": str(host), **others} if set(others) <= {"port", "name", "raft_port"}:
                extra = {str(key): item for key, item in others.items()}
                number = extra.pop("port", port)
            case [str(host), number]:
                pass
            case str(host):
                host, _, number = host.rpartition(":") if re.search(r"[^:]:\d+$", host) else (host, "", port)
            case _:
                raise self.file.error(expected, key_path, value)
        host = host.strip("[]")
        if not host or host.count(":") == 1:  # An IPv6 address has more than one colon.
            raise self.file.error(expected, key_path, value)
        try:
            extra = {key: parse_port(item) if key == "raft_port" else parse_name(item) for key, item in extra.items()}
            return ControllerAddress(host, parse_port(number), **extra)
        except ValueError as error:
            raise self.file.error(str(error), key_path, value) from None

    def _with_nodes_and_partitions(
        self, config: Config, site: from_slurm.SiteConfig | None, embedded_is_set: bool
    ) -> Config:
        """Return `config` with its nodes and partitions, from slurm.conf (`site`) or else from flurm.toml.

        If `embedded_node` is enabled, the controller's own host is one of the nodes. `embedded_is_set` says whether
        that key was set explicitly.
        """
        declared = site.nodes if site else self._build_nodes(config)
        embedded = (
            config.embedded_node
            if embedded_is_set
            else self._embeds_node_by_default(config, declared, site is not None)
        )
        # All managed controllers must declare the same nodes, so there an undeclared one registers dynamically.
        adds_local_node = (
            embedded and config.host_role is None and all(item.name != config.slurmd.node_name for item in declared)
        )
        if adds_local_node:
            if site:
                name = next(iter(find_local_nodes(declared, self.machine.hostname)), None)
                if name is None:
                    raise self.file.error(
                        "to run jobs on the controller's host, slurm.conf needs a NodeName line for "
                        f"{config.slurmd.node_name}",
                        ("embedded_node",),
                        True,
                    )
                config = msgspec.structs.replace(config, slurmd=msgspec.structs.replace(config.slurmd, node_name=name))
            else:
                declared = (*declared, self._build_local_node(config))
                config = msgspec.structs.replace(config, detected_keys=("nodes",))
        config = msgspec.structs.replace(config, nodes=declared, embedded_node=embedded)
        if site:
            return msgspec.structs.replace(config, partitions=site.partitions)
        if (
            config.def_mem_per_cpu is None
            and config.def_mem_per_node is None
            and "def_mem_per_cpu" not in self.file.table
            and not config.proportional_defaults
        ):
            config = msgspec.structs.replace(config, def_mem_per_cpu=nodes.default_memory_per_cpu(declared))
            if config.detected_keys:
                config = msgspec.structs.replace(config, detected_keys=("nodes", "def_mem_per_cpu"))
        partitions = self._build_partitions(config) or (nodes.build_default_partition(config),)
        if adds_local_node:
            partitions = tuple(nodes.with_local_node(config.slurmd, item) for item in partitions)
        limited = {table["name"] for table in self.file.tables("partitions") if "default_time" in table}
        unset = () if "default_time_limit" in self.file.table else (p.name for p in partitions if p.name not in limited)
        return msgspec.structs.replace(config, partitions=partitions, partitions_without_default_time=tuple(unset))

    def _embeds_node_by_default(self, config: Config, declared: tuple[NodeConfig, ...], has_site: bool) -> bool:
        """Return whether the controller also acts as a compute node when `embedded_node` is unset.

        This applies to a single-machine cluster that declares no nodes.
        """
        if declared or has_site or len(config.controllers) > 1:
            return False
        node_lists = [entry.get("nodes", "ALL") for entry in self.file.tables("partitions")]
        node_names = {name for entry in node_lists for part in strings(entry) for name in expand(part)}
        return (
            not node_lists or bool(node_names & {"ALL", "all", config.slurmd.node_name}) or "slurmd" in self.file.table
        )

    def _build_local_node(self, config: Config) -> NodeConfig:
        """Build the compute node for the controller's own host from its hardware and [flurm.slurmd]."""
        machine = self.machine
        if "TmpFS" in config.slurm:
            directory = config.node_tmp_fs(config.slurmd.node_name, machine.hostname)
            machine = msgspec.structs.replace(machine, tmp_disk_mib=disk_mib(directory))
        try:
            return nodes.build_local_node(machine, config.slurmd, config.slurmctld_host, self.warnings)
        except ValueError as error:
            raise self.file.error(str(error), ("slurmd",)) from None

    def _build_nodes(self, config: Config) -> tuple[NodeConfig, ...]:
        """Build the nodes from the [[flurm.nodes]] tables."""
        by_name: dict[str, NodeConfig] = {}
        for index, table in enumerate(self.file.tables("nodes")):
            key_path: toml_lines.Path = ("nodes", index)
            values = self.file.parse_table(table, settings.NODE, key_path, ("name",))
            names = self._expand_hostlist(table.get("name"), (*key_path, "name"))
            try:
                for name, node_values in zip(names, from_slurm.expand_per_node(values, len(names)), strict=True):
                    if name in by_name:
                        raise self.file.error("this name is defined more than once", (*key_path, "name"), name)
                    by_name[name] = nodes.build_node(name, node_values, config.slurmd_port, self.warnings)
            except ValueError as error:
                raise self.file.error(str(error), key_path) from None
        return tuple(by_name.values())

    def _expand_hostlist(self, value: object, key_path: toml_lines.Path) -> list[str]:
        """Expand the host lists at `key_path` in flurm.toml. Raises ConfigError if missing or invalid."""
        if value is None:
            raise self.file.error("expected a name", key_path)
        try:
            return [name for part in strings(value) for name in expand(part)]
        except ValueError as error:
            raise self.file.error(str(error), key_path, value) from None

    def _build_partitions(self, config: Config) -> tuple[PartitionConfig, ...]:
        """Build the partitions from [[flurm.partitions]], rejecting duplicate names and a second default."""
        tables = self.file.tables("partitions")
        by_name: dict[str, PartitionConfig] = {}
        for index, table in enumerate(tables):
            key_path: toml_lines.Path = ("partitions", index)
            partition = self._build_partition(config, table, key_path, only=len(tables) == 1)
            if partition.name in by_name:
                raise self.file.error("this name is defined more than once", (*key_path, "name"), partition.name)
            if partition.default and (other := next((p for p in by_name.values() if p.default), None)):
                raise self.file.error(
                    f"only one partition can be the default, and {other.name} is already the default",
                    (*key_path, "default"),
                    True,
                )
            by_name[partition.name] = nodes.drop_invalid_default_time(partition, self.warnings)
        return tuple(by_name.values())

    def _build_partition(
        self, config: Config, table: dict[str, Any], key_path: toml_lines.Path, *, only: bool
    ) -> PartitionConfig:
        """Build a partition from its table. If it is the `only` one, it is the default unless set otherwise."""
        values = self.file.parse_table(table, settings.PARTITION, key_path, ("name", "nodes"))
        try:
            name = parse_name(table.get("name"))
        except ValueError as error:
            raise self.file.error(str(error), (*key_path, "name"), table.get("name")) from None
        values = {
            "default": only,
            "max_time": config.max_time_limit,
            "disable_root_jobs": config.disable_root_jobs,
        } | values
        cluster_limit, max_time = config.max_time_limit, values["max_time"]
        if cluster_limit is not None and (max_time is None or max_time > cluster_limit):
            raise self.file.error(
                f"expected at most max_time_limit ({cluster_limit} minutes)", (*key_path, "max_time"), table["max_time"]
            )
        limits = [item for item in (config.default_time_limit, max_time) if item is not None]
        values.setdefault("default_time", min(limits, default=None))
        names = self._expand_hostlist(table.get("nodes", "ALL"), (*key_path, "nodes"))
        all_nodes = any(item.upper() == "ALL" for item in names)
        names = [item.name for item in config.nodes] if all_nodes else list(dict.fromkeys(names))
        return PartitionConfig(name=name, nodes=tuple(names), all_nodes=all_nodes, **values)

    def _check_consistency(self, config: Config) -> None:
        """Raise ConfigError if individually valid settings conflict with each other."""
        min_timeout_ms, _ = config.raft_election_timeout
        if config.raft_heartbeat_interval >= min_timeout_ms:
            raise self.file.error(
                f"expected less than raft_election_timeout ({min_timeout_ms} ms)",
                ("raft_heartbeat_interval",),
                config.raft_heartbeat_interval,
            )
        if config.heartbeat_timeout < config.heartbeat_interval:
            raise self.file.error(
                f"expected at least heartbeat_interval ({config.heartbeat_interval} ms)",
                ("heartbeat_timeout",),
                config.heartbeat_timeout,
            )
        if config.fair_sharing and (config.slurm_conf is not None or config.accounting_storage_type is not None):
            from flurm.config.accounting import accounting_backend  # Most clients never need it.

            if config.slurm_conf is not None or accounting_backend(config) != "controllers":
                expected = "needs built-in accounting and cannot be combined with slurm_conf; set fair_sharing=false"
                raise self.file.error(expected, ("fair_sharing",), True)
        if config.max_job_id < config.first_job_id:
            raise self.file.error(
                f"expected at least first_job_id ({config.first_job_id})", ("max_job_id",), config.max_job_id
            )
        if config.max_request_memory < config.max_message_size:
            raise self.file.error(
                f"expected at least max_message_size ({config.max_message_size} bytes); raise this value or lower "
                "max_message_size",
                ("max_request_memory",),
                config.max_request_memory,
            )
        if self.role is ConfigRole.CONTROLLER and (
            config.uses_https or config.http_key or config.http_url or config.oidc_issuer
        ):
            from flurm.config.web_access import find_conflicts  # Client commands do not need it.

            for key, message in find_conflicts(config):
                raise self.file.error(message, (key,))
        self._check_ports(config)
        self._check_slurmd_partitions(config)

    def _check_ports(self, config: Config) -> None:
        """Raise ConfigError if two listeners share a port or the controller's port range exceeds 65535."""
        end = config.slurmctld_port + config.slurmctld_port_count
        if end > 65536:
            expected = (
                f"expected at most {65536 - config.slurmctld_port} ports, because the range that starts at "
                "slurmctld_port cannot go past 65535"
            )
            raise self.file.error(expected, ("slurmctld_port_count",), config.slurmctld_port_count)
        ports = {"slurmctld_port": range(config.slurmctld_port, end)}
        single = {"http_port": config.http_port, "join_port": config.join_port, "gateway_port": config.gateway_port}
        if "raft_port" in self.file.table or len(config.controllers) > 1:
            single["raft_port"] = config.raft_port
        if config.embedded_node:
            single["slurmd_port"] = config.slurmd.slurmd_port
        ports |= {key: range(port, port + 1) for key, port in single.items() if port}
        for key in sorted(ports, key=lambda name: name not in self.file.table):
            conflict = next((other for other in ports if other != key and set(ports[other]) & set(ports[key])), None)
            if conflict is not None and len(span := ports[key]) > 1:
                expected = (
                    f"the port range {span[0]}-{span[-1]} includes {conflict} ({ports[conflict][0]}); set a "
                    f"different {conflict} "
                    "in flurm.toml"
                )
                raise self.file.error(expected, (key,), span.start)
            if conflict is not None:
                raise self.file.error(
                    f"this port is also used for {conflict}; choose a different port", (key,), ports[key].start
                )

    def _check_slurmd_partitions(self, config: Config) -> None:
        """Validate `slurmd.partitions`: reject unknown partitions and warn about those that omit this node."""
        known, node_name, key_path = (
            [p.name for p in config.partitions],
            config.slurmd.node_name,
            ("slurmd", "partitions"),
        )
        for name in config.slurmd.partitions:
            partition = config.partition(name)
            if partition is None and config.embedded_node:
                raise self.file.error("unknown partition", key_path, name, closest_match(name, known))
            if partition is not None and config.node(node_name) is not None and node_name not in partition.nodes:
                message = (
                    f"ignored because node {node_name} is defined in the configuration; add it to the partition's node "
                    "list instead"
                )
                self.warnings.append(str(self.file.error(message, key_path, name)))


def _is_personal(machine: Machine, slurm_user: str | None) -> bool:
    """Return whether FLURM is run by an ordinary user whom the configuration does not name as SlurmUser."""
    return machine.ordinary_uid is not None and slurm_user not in (machine.user, str(machine.ordinary_uid))


def _machine_defaults(machine: Machine) -> dict[str, Any]:
    """Return the default controller name and daemon users for this machine."""
    user = machine.user
    return {"controller_name": machine.hostname, "slurm_user": user, "slurmd_user": user}
