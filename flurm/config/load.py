"""Makes one validated Config from flurm.toml, from a site's slurm.conf that it names, and from overrides.

Later beats earlier: the defaults of this machine, then slurm.conf, then flurm.toml, then the overrides (from the
command line). Every value passes the same tables of settings.py, wherever it comes from.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

import flurm.config.burst_buffer as burst_buffer
import flurm.config.from_slurm as from_slurm
import flurm.config.nodes as nodes
import flurm.config.power as power
import flurm.config.settings as settings
import flurm.config.slurm_table as slurm_table
from flurm.config.directories import SYSTEM_DIRECTORIES, default_directory
from flurm.config.errors import nearest
from flurm.config.machine import Machine, this_machine
from flurm.config.mcs import mcs_warnings
from flurm.config.oddities import oddities_of
from flurm.config.own_names import nodes_here
from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig, SlurmdConfig
from flurm.config.roles import Role
from flurm.config.toml_lines import Path as KeyPath
from flurm.config.toml_source import Source, short
from flurm.config.values import name as parse_name
from flurm.config.values import port as parse_port
from flurm.config.values import strings
from flurm.portable.machine import disk_mib
from protocol.hostlist import expand

STANDARD_FILES = ("/etc/flurm/flurm.toml",)
MACHINE_STATE = "/var/lib/flurm"
"""Where the cluster of a machine lives, which root has started without a state_dir."""


def find_file() -> str | None:
    """Return the configuration file to use where none is named: $FLURM_CONF, else the first standard one there is."""
    named = os.environ.get("FLURM_CONF")
    return named or next((each for each in STANDARD_FILES if Path(each).is_file()), None)


class ConfigFile:
    """The configuration file of a running daemon.

    A daemon that started without one looks for it again at each reconfigure. Once a file has loaded, it stays the
    daemon's file, so deleting it is an error and not a return to the defaults.
    """

    def __init__(self, path: str | Path | None) -> None:
        self._path = path

    def load(self, **options: Any) -> Config:
        """Read the file with the options of `load`. Raises ConfigError."""
        config = load(self._path or find_file(), **options)
        self._path = config.source
        return config


def load(
    path: str | Path | None,
    *,
    overrides: Mapping[str, object] | None = None,
    machine: Machine | None = None,
    role: Role = Role.CONTROLLER,
) -> Config:
    """Return the configuration in the file at path; without one, that of a one-machine cluster on this host.

    overrides: keys of [flurm] (dotted below it, "slurmd.cpus") -> values, as the file would have them.
    machine: what this host is, found out where not given. role: who reads. Raises ConfigError.
    """
    file = Source.read(path)
    file.override(overrides or {})
    return _Loader(file, machine or this_machine(), role).config()


class _Loader:
    """Carries what has been read so far from one step to the next; used once."""

    def __init__(self, file: Source, machine: Machine, role: Role) -> None:
        self.file, self.machine, self.role = file, machine, role
        self.warnings: list[str] = []

    def config(self) -> Config:
        """Return the whole configuration."""
        given = self.file.values(self.file.table, settings.CLUSTER, (), tuple(settings.CLUSTER_TABLES))
        slurm_table.check_words(given, self.file, self.warnings)
        site = self._site()
        base: dict[str, Any] = _machine_defaults(self.machine) | (site.settings if site else {})
        if "slurmctld_port" in given and given["slurmctld_port"] != base.get("slurmctld_port"):
            base["slurmctld_port_count"] = 1  # a range of slurm.conf goes with its own first port
        base |= given
        if texts := slurm_table.read(self.file, self.warnings):
            base["slurm"] = dict(base.get("slurm", {})) | texts
            base |= slurm_table.own_settings(texts)
        base |= self._patience(base, given) | self._directories(base, site)
        slurm_user = base["slurm_user"] if site or "slurm_user" in given else None
        base.setdefault("owner_only", _is_personal(self.machine, slurm_user))
        base["slurmd"] = self._slurmd(base)
        base["controllers"] = self._controllers(base, site)
        base |= {"source": None if self.file.name == "defaults" else self.file.name}
        config = Config(**base)
        config = self._with_members(config, site, "embedded_node" in given)
        self._check(config)
        power.check(config, self.warnings)
        if self.role is Role.CONTROLLER:
            config = burst_buffer.with_terms(config, self.warnings)
            self.warnings += oddities_of(config)
            self.warnings += mcs_warnings(config)
        return msgspec.structs.replace(config, warnings=tuple(self.warnings))

    def _site(self) -> "from_slurm.Site | None":
        named = self.file.table.get("slurm_conf")
        if named is None:
            return None
        if not isinstance(named, str):
            raise self.file.error("expected a path", ("slurm_conf",), named)
        for other in ("nodes", "partitions"):
            if other in self.file.table:
                raise self.file.error(
                    "cannot be combined with slurm_conf; define nodes and partitions in the slurm.conf instead",
                    (other,),
                )
        path = self._path(named)
        if not Path(path).is_file():
            raise self.file.error("file not found; expected the path of a slurm.conf", ("slurm_conf",), named)
        return from_slurm.read(path, self.machine, self.warnings, self.role)

    def _patience(self, base: Mapping[str, Any], given: Mapping[str, object]) -> dict[str, int]:
        """How long a node may be silent, where nobody says it in seconds: as long as its missed heartbeats take."""
        interval, missed = (
            base.get(key, getattr(Config(), key)) for key in ("heartbeat_interval", "node_down_threshold")
        )
        if "heartbeat_timeout" in given or ("heartbeat_timeout" in base and missed == Config().node_down_threshold):
            return {}
        return {"heartbeat_timeout": interval * missed}

    def _directories(self, base: Mapping[str, Any], site: "from_slurm.Site | None") -> dict[str, str]:
        """Return every directory, absolute; what is not given lies where this user keeps such things."""
        default_state = MACHINE_STATE if self.machine.is_root else f"{self.machine.state_home}/flurm"
        state = self._path(base.get("state_dir") or default_state)
        usual = {"log_dir": f"{state}/log", "spool_dir": f"{state}/spool", "checkpoint_dir": f"{state}/checkpoint"}
        if self.machine.is_root and state == MACHINE_STATE and not (site and "state_dir" in site.settings):
            for key in SYSTEM_DIRECTORIES.keys() - base.keys():
                usual[key] = default_directory(
                    key, usual[key], self.warnings, state_dir_is_explicit="state_dir" in base
                )
        found = {key: self._path(base.get(key, value)) for key, value in usual.items()}
        optional = ("accounting_archive_dir", "jwks", "jwt_key", "munge_key", "munge_socket", "slurm_key")
        files = {key: self._path(base[key]) for key in optional if base.get(key)}
        tls = {"raft_ca": "ca.pem", "raft_certificate": "cert.pem", "raft_key": "key.pem"}
        files |= {key: self._path(base.get(key, f"{state}/tls/{name}")) for key, name in tls.items()}
        return {"state_dir": state} | found | files

    def _path(self, text: str) -> str:
        folder = Path() if self.file.name == "defaults" else Path(self.file.name).parent
        return os.path.normpath((folder / Path(text).expanduser()).absolute())

    def _slurmd(self, base: Mapping[str, Any]) -> SlurmdConfig:
        table = self.file.table.get("slurmd", {})
        if not isinstance(table, dict):
            raise self.file.error("expected a table [flurm.slurmd]", ("slurmd",), short(table))
        given: dict[str, Any] = {
            "node_name": self.machine.hostname,
            "slurmd_port": base.get("slurmd_port", 6818),
            "spool_dir": base.get("slurm", {}).get("SlurmdSpoolDir") or f"{base['spool_dir']}/slurmd",
            "heartbeat_interval": base.get("heartbeat_interval", 30000),
        } | self.file.values(table, settings.SLURMD, ("slurmd",), ("controllers",))
        given["spool_dir"] = self._path(given["spool_dir"])
        given["controllers"] = self._addresses(table.get("controllers", []), ("slurmd", "controllers"), 6817)
        return nodes.without_detected_topology(SlurmdConfig(**given), self.machine)

    def _controllers(self, base: Mapping[str, Any], site: "from_slurm.Site | None") -> tuple[ControllerAddress, ...]:
        if "controllers" not in self.file.table:
            return site.controllers if site else ()
        return self._addresses(self.file.table["controllers"], ("controllers",), base.get("slurmctld_port", 6817))

    def _addresses(self, found: object, at: KeyPath, port: int) -> tuple[ControllerAddress, ...]:
        expected = 'expected a list of ["host", port], "host:port" or { name, host, port, raft_port } with host = "..."'
        if not isinstance(found, list | tuple):
            raise self.file.error(expected, at, short(found))
        return tuple(self._address(each, at, port, expected) for each in found)

    def _address(self, value: object, at: KeyPath, port: int, expected: str) -> ControllerAddress:
        rest: dict[str, Any] = {}
        match value:
            case {"host": str(host), **others} if set(others) <= {"port", "name", "raft_port"}:
                rest = {str(key): each for key, each in others.items()}
                number = rest.pop("port", port)
            case [str(host), number]:
                pass
            case str(host):
                host, _, number = host.rpartition(":") if re.search(r"[^:]:\d+$", host) else (host, "", port)
            case _:
                raise self.file.error(expected, at, value)
        host = host.strip("[]")
        if not host or host.count(":") == 1:  # IPv6 has more
            raise self.file.error(expected, at, value)
        try:
            rest = {key: parse_port(each) if key == "raft_port" else parse_name(each) for key, each in rest.items()}
            return ControllerAddress(host, parse_port(number), **rest)
        except ValueError as wrong:
            raise self.file.error(str(wrong), at, value) from None

    def _with_members(self, config: Config, site: "from_slurm.Site | None", embedded_given: bool) -> Config:
        """Return config with its nodes and partitions, this host among the nodes where it serves one itself."""
        declared = site.nodes if site else self._nodes(config)
        embedded = config.embedded_node if embedded_given else self._embeds(config, declared, site is not None)
        names = {each.name for each in declared}
        if embedded and config.slurmd.node_name not in names:
            if site:
                own = next(iter(nodes_here(declared, self.machine.hostname)), None)
                if own is None:
                    raise self.file.error(
                        "to run jobs on the controller's host, slurm.conf needs a NodeName line for "
                        f"{config.slurmd.node_name}",
                        ("embedded_node",),
                        True,
                    )
                config = msgspec.structs.replace(config, slurmd=msgspec.structs.replace(config.slurmd, node_name=own))
            else:
                declared = (*declared, self._local(config))
        config = msgspec.structs.replace(config, nodes=declared, embedded_node=embedded)
        if site:
            return msgspec.structs.replace(config, partitions=site.partitions)
        if (
            config.def_mem_per_cpu is None
            and config.def_mem_per_node is None
            and "def_mem_per_cpu" not in self.file.table
        ):
            config = msgspec.structs.replace(config, def_mem_per_cpu=nodes.shared_memory_per_cpu(declared))
        found = self._partitions(config) or (nodes.only_partition(config),)
        if embedded and config.slurmd.node_name not in names:
            found = tuple(nodes.joined_by(config.slurmd, each) for each in found)
        return msgspec.structs.replace(config, partitions=found)

    def _embeds(self, config: Config, declared: tuple[NodeConfig, ...], has_site: bool) -> bool:
        """Tell whether this process is a node too where the file does not say.

        It is on a cluster of one machine, unless nodes are declared.
        """
        if declared or has_site or len(config.controllers) > 1:
            return False
        wanted = [each.get("nodes", "ALL") for each in self.file.tables("partitions")]
        named = {name for each in wanted for part in strings(each) for name in expand(part)}
        return not wanted or bool(named & {"ALL", "all", config.slurmd.node_name}) or "slurmd" in self.file.table

    def _local(self, config: Config) -> NodeConfig:
        machine = self.machine
        if "TmpFS" in config.slurm:
            folder = config.tmp_fs_of(config.slurmd.node_name, machine.hostname)
            machine = msgspec.structs.replace(machine, tmp_disk_mib=disk_mib(folder))
        try:
            return nodes.local_node(machine, config.slurmd, config.slurmctld_host, self.warnings)
        except ValueError as wrong:
            raise self.file.error(str(wrong), ("slurmd",)) from None

    def _nodes(self, config: Config) -> tuple[NodeConfig, ...]:
        found: dict[str, NodeConfig] = {}
        for index, table in enumerate(self.file.tables("nodes")):
            at: KeyPath = ("nodes", index)
            given = self.file.values(table, settings.NODE, at, ("name",))
            names = self._expanded(table.get("name"), (*at, "name"))
            try:
                for name, own in zip(names, from_slurm.one_by_one(given, len(names)), strict=True):
                    if name in found:
                        raise self.file.error("this name is defined more than once", (*at, "name"), name)
                    found[name] = nodes.node(name, own, config.slurmd_port, self.warnings)
            except ValueError as wrong:
                raise self.file.error(str(wrong), at) from None
        return tuple(found.values())

    def _expanded(self, value: object, at: KeyPath) -> list[str]:
        if value is None:
            raise self.file.error("expected a name", at)
        try:
            return [name for part in strings(value) for name in expand(part)]
        except ValueError as wrong:
            raise self.file.error(str(wrong), at, value) from None

    def _partitions(self, config: Config) -> tuple[PartitionConfig, ...]:
        tables = self.file.tables("partitions")
        found: dict[str, PartitionConfig] = {}
        for index, table in enumerate(tables):
            at: KeyPath = ("partitions", index)
            each = self._partition(config, table, at, only=len(tables) == 1)
            if each.name in found:
                raise self.file.error("this name is defined more than once", (*at, "name"), each.name)
            if each.default and (other := next((p for p in found.values() if p.default), None)):
                raise self.file.error(
                    f"only one partition can be the default, and {other.name} is already the default",
                    (*at, "default"),
                    True,
                )
            found[each.name] = nodes.settled(each, self.warnings)
        return tuple(found.values())

    def _partition(self, config: Config, table: dict[str, Any], at: KeyPath, *, only: bool) -> PartitionConfig:
        given = self.file.values(table, settings.PARTITION, at, ("name", "nodes"))
        try:
            name = settings.v.name(table.get("name"))
        except ValueError as wrong:
            raise self.file.error(str(wrong), (*at, "name"), table.get("name")) from None
        given = {
            "default": only,
            "max_time": config.max_time_limit,
            "disable_root_jobs": config.disable_root_jobs,
        } | given
        top, own = config.max_time_limit, given["max_time"]
        if top is not None and (own is None or own > top):
            raise self.file.error(
                f"expected at most max_time_limit ({top} minutes)", (*at, "max_time"), table["max_time"]
            )
        shorter = [each for each in (config.default_time_limit, own) if each is not None]
        given.setdefault("default_time", min(shorter, default=None))
        names = self._expanded(table.get("nodes", "ALL"), (*at, "nodes"))
        everyone = any(each.upper() == "ALL" for each in names)
        names = [each.name for each in config.nodes] if everyone else list(dict.fromkeys(names))
        return PartitionConfig(name=name, nodes=tuple(names), all_nodes=everyone, **given)

    def _check(self, config: Config) -> None:
        """Refuse what is right by itself but not together."""
        low, _ = config.raft_election_timeout
        if config.raft_heartbeat_interval >= low:
            raise self.file.error(
                f"expected less than raft_election_timeout ({low} ms)",
                ("raft_heartbeat_interval",),
                config.raft_heartbeat_interval,
            )
        if config.heartbeat_timeout < config.heartbeat_interval:
            raise self.file.error(
                f"expected at least heartbeat_interval ({config.heartbeat_interval} ms)",
                ("heartbeat_timeout",),
                config.heartbeat_timeout,
            )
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
        self._check_ports(config)
        self._check_names(config)

    def _check_ports(self, config: Config) -> None:
        """Refuse a port that two things listen on."""
        end = config.slurmctld_port + config.slurmctld_port_count
        if end > 65536:
            expected = (
                f"expected at most {65536 - config.slurmctld_port} ports, because the range that starts at "
                "slurmctld_port cannot go past 65535"
            )
            raise self.file.error(expected, ("slurmctld_port_count",), config.slurmctld_port_count)
        ports = {"slurmctld_port": range(config.slurmctld_port, end)}
        single = {"http_port": config.http_port, "join_port": config.join_port}
        if "raft_port" in self.file.table or len(config.controllers) > 1:
            single["raft_port"] = config.raft_port
        if config.embedded_node:
            single["slurmd_port"] = config.slurmd.slurmd_port
        ports |= {key: range(port, port + 1) for key, port in single.items() if port}
        for key in sorted(ports, key=lambda each: each not in self.file.table):
            same = next((other for other in ports if other != key and set(ports[other]) & set(ports[key])), None)
            if same is not None and len(own := ports[key]) > 1:
                expected = (
                    f"the port range {own[0]}-{own[-1]} includes {same} ({ports[same][0]}); set a different {same} "
                    "in flurm.toml"
                )
                raise self.file.error(expected, (key,), own.start)
            if same is not None:
                raise self.file.error(
                    f"this port is also used for {same}; choose a different port", (key,), ports[key].start
                )

    def _check_names(self, config: Config) -> None:
        """Refuse partitions of this host's node that there are not; tell of those that do not have it."""
        known, own, at = [each.name for each in config.partitions], config.slurmd.node_name, ("slurmd", "partitions")
        for name in config.slurmd.partitions:
            partition = config.partition(name)
            if partition is None and config.embedded_node:
                raise self.file.error("unknown partition", at, name, nearest(name, known))
            if partition is not None and config.node(own) is not None and own not in partition.nodes:
                told = (
                    f"ignored because node {own} is defined in the configuration; add it to the partition's node "
                    "list instead"
                )
                self.warnings.append(str(self.file.error(told, at, name)))


def _is_personal(machine: Machine, slurm_user: str | None) -> bool:
    """Return whether FLURM is run by an ordinary user whom the configuration does not name as SlurmUser."""
    return machine.ordinary_uid is not None and slurm_user not in (machine.user, str(machine.ordinary_uid))


def _machine_defaults(machine: Machine) -> dict[str, Any]:
    user = machine.user
    return {"controller_name": machine.hostname, "slurm_user": user, "slurmd_user": user}
