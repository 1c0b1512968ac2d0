"""Converts a parsed slurm.conf into FLURM's settings, controllers, nodes and partitions.

The key tables in `flurm.config.slurmconf` map each key to a setting. The raw text of every key is also kept for
`scontrol show config`. Nodes and partitions follow Slurm's rules for DEFAULT records, node sets, and host lists in
names, addresses and ports.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

import flurm.config.nodes as nodes
import flurm.config.settings as settings
from flurm.config.errors import ConfigError, closest_match
from flurm.config.machine import Machine
from flurm.config.records import (
    Config,
    ControllerAddress,
    NodeConfig,
    NodeSetConfig,
    PartitionConfig,
    PowerActionConfig,
)
from flurm.config.roles import ConfigRole
from flurm.config.show_cgroup import read_cgroup_settings
from flurm.config.site_settings import SiteSettings
from flurm.config.slurm_values import parse_key_settings, parse_key_value, slurm_conf_defaults
from flurm.config.slurmconf import SLURM_CONF, ParsedFile, Record, Setting, parse_slurm_conf, read_slurm_conf
from flurm.config.slurmconf.keys import Key
from flurm.config.slurmconf.value_types import port_range
from flurm.config.values import Parser, port, strings
from protocol.hostlist import expand, fold, sort_hostnames

_PER_NODE_FIELDS = ("hostname", "address", "bcast_address", "port")
_NODE_PARSERS = {key.target: key.parse for key in settings.NODE}
_PARTITION_PARSERS = {key.target: key.parse for key in settings.PARTITION}


class SiteConfig(msgspec.Struct):
    """The settings, controllers, nodes and partitions that a site's slurm.conf defines.

    `settings` holds the `Config` attributes, except those that `Config` derives from the raw text itself.
    """

    settings: dict[str, Any]
    controllers: tuple[ControllerAddress, ...]
    nodes: tuple[NodeConfig, ...]
    partitions: tuple[PartitionConfig, ...]


def load_site_config(
    path: str, machine: Machine, warnings: list[str], role: ConfigRole = ConfigRole.CONTROLLER
) -> SiteConfig:
    """Read and interpret the slurm.conf at `path`. Raises one ConfigError that lists all mistakes."""
    return build_site_config(read_slurm_conf(path), machine, warnings, role)


def build_site_config(
    conf: ParsedFile, machine: Machine, warnings: list[str], role: ConfigRole = ConfigRole.CONTROLLER
) -> SiteConfig:
    """Interpret a parsed slurm.conf for this machine. Problems that Slurm tolerates go to `warnings`."""
    warnings += conf.warnings
    errors = ErrorCollector(conf.errors)
    effective = conf.effective_settings()
    values: dict[str, Any] = {"max_time_limit": None} | slurm_conf_defaults()
    for setting in effective.values():
        with errors:
            values |= _parse_cluster_setting(setting, warnings)
    values |= _derive_settings(values, effective)
    with errors:
        _check_job_id_range(values, effective)
    with errors:
        values["power_actions"] = _parse_power_actions(conf, effective)
    controllers = _parse_controllers(conf, values.get("slurmctld_port", 6817))
    if not values.get("enable_ipv6"):
        warnings += _ipv6_warnings(controllers)
    if (local := _find_local_controller(controllers, machine)) is not None:
        values |= {"controller_name": local.name, "slurmctld_host": local.host}
    site_nodes = _build_nodes(conf, values.get("slurmd_port", 6818), warnings, errors)
    fallback = {"disable_root_jobs": values.get("disable_root_jobs", False)}
    by_name = {item.name: item for item in site_nodes}
    site_partitions = tuple(
        nodes.drop_invalid_default_time(item, warnings) for item in _build_partitions(conf, by_name, fallback, errors)
    )
    warnings += _zero_memory_warnings(conf)
    values["node_defaults"] = {key: item.value for key, item in conf.defaults["NodeName"].items()}
    values["node_sets"] = {
        item.name.value: NodeSetConfig(
            item.text("Nodes") or "", item.text("Feature"), _partitions_using(conf, item.name.value)
        )
        for item in conf.records["NodeSet"]
    }
    if role is not ConfigRole.COMMAND:
        from flurm.config.topology import load_topology_settings

        with errors:
            values |= load_topology_settings(conf, site_nodes, warnings)
    values["cgroup"] = read_cgroup_settings(conf.path, warnings)
    texts = raw_settings(conf)
    if "SuspendExcNodes" in effective and conf.records["NodeSet"]:
        with errors:
            texts["SuspendExcNodes"] = _expand_excluded_node_sets(
                effective["SuspendExcNodes"], _resolve_node_sets(conf, by_name, ErrorCollector(()))
            )
    errors.raise_all()
    values = {name: value for name, value in values.items() if name not in SiteSettings.__struct_fields__}
    values |= {"slurm_conf": conf.path, "slurm": texts}
    return SiteConfig(values, controllers, site_nodes, site_partitions)


def _ipv6_warnings(controllers: Sequence[ControllerAddress]) -> list[str]:
    """Return a warning for each controller that is unreachable while IPv6 is disabled."""
    return [
        f"Slurm's programs need CommunicationParameters=EnableIPv6 to reach the controller address {item.host}"
        for item in controllers
        if ":" in item.host
    ]


def _find_local_controller(controllers: Sequence[ControllerAddress], machine: Machine) -> ControllerAddress | None:
    """Return the controller named after this machine, or else the one named localhost, or None."""
    candidates = (
        item for name in (machine.hostname, "localhost") for item in controllers if item.name.split(".")[0] == name
    )
    return next(candidates, None)


def raw_settings(conf: ParsedFile) -> dict[str, str]:
    """Return the effective text of each slurm.conf key, joining a repeatable key's values with commas."""
    repeated = [key.name for key in SLURM_CONF.keys if key.repeated]
    joined = {key: ",".join(setting.value for setting in conf.occurrences(key)) for key in repeated}
    return {key: joined.get(key, setting.value) for key, setting in conf.effective_settings().items()}


def _zero_memory_warnings(conf: ParsedFile) -> list[str]:
    """Return a warning for each partition-level DefMemPerCPU=0 that is ignored.

    In older Slurm releases, the partition's jobs without a memory request were allocated no memory and shared nodes.
    """
    effective = conf.effective_settings()
    is_consumable = (
        "SelectTypeParameters" not in effective or "memory" in effective["SelectTypeParameters"].value.lower()
    )
    if not is_consumable or _has_zero_def_mem_per_cpu(effective):
        return []
    zeros = (
        entry.settings["DefMemPerCPU"]
        for entry in conf.records["PartitionName"]
        if _has_zero_def_mem_per_cpu(entry.settings)
    )
    message = (
        "DefMemPerCPU=0 is ignored on a partition, as in Slurm 26.05; to allocate no memory to jobs that request "
        "none, set DefMemPerCPU=0 for the whole cluster"
    )
    return [*dict.fromkeys(f"{entry.file}:{entry.line}: {message}" for entry in zeros)]


def _has_zero_def_mem_per_cpu(settings: Mapping[str, Setting]) -> bool:
    return "DefMemPerCPU" in settings and settings["DefMemPerCPU"].value == "0"


class ErrorCollector:
    """A reusable context manager that collects ConfigErrors so that they can be raised together."""

    def __init__(self, errors: Sequence[ConfigError]) -> None:
        """Start the collection with the configuration errors that were already found."""
        self.errors = list(errors)

    def __enter__(self) -> None:
        """Begin a block whose ConfigError, if any, is collected instead of propagated."""

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        """Collect and suppress a ConfigError. Any other exception propagates."""
        if isinstance(error, ConfigError):
            self.errors.append(error)
        return isinstance(error, ConfigError)

    def raise_all(self) -> None:
        """Raise the collected errors as one ConfigError, if there are any."""
        if self.errors:
            raise ConfigError.combine(self.errors)


def parse_node_line(
    text: str, default_port: int, site_defaults: Mapping[str, str] | None = None, **fallback: object
) -> tuple[NodeConfig, ...]:
    """Parse one `NodeName=...` line, as sent by an administrator or a dynamic node.

    Omitted values come from `site_defaults` (the NodeName=DEFAULT text by key), then from `fallback` (`NodeConfig`
    attributes). Raises ConfigError or ValueError if the line is invalid.
    """
    if "\n" in text or not text.lower().startswith("nodename="):
        raise ConfigError("expected one line that begins with NodeName=", value=text[:80])
    conf = parse_slurm_conf(text, "node line").require_valid()
    records = conf.records["NodeName"]
    if conf.settings or len(records) != 1:
        raise ConfigError("expected one or more node names after NodeName=", value=text[:80])
    (record,) = records
    inherited = {key: Setting(key, value, "NodeName=DEFAULT", 0) for key, value in (site_defaults or {}).items()}
    return tuple(_expand_node_record(Record(record.name, inherited | record.settings), default_port, [], fallback))


def expand_per_node(values: Mapping[str, object], count: int) -> list[dict[str, object]]:
    """Split the values for `count` nodes into one dict per node, expanding name, address and port lists.

    Raises ValueError if a list has neither 1 nor `count` entries.
    """
    lists: dict[str, list[str]] = {}
    for key in _PER_NODE_FIELDS:
        if isinstance(value := values.get(key), str):
            items = expand(_ports_as_hostlist(value) if key == "port" else value)
            if len(items) not in (1, count):
                raise ValueError(f"expected 1 or {count} values (one per node) in {key} {value!r}, found {len(items)}")
            lists[key] = items if len(items) == count else items * count
    rows = [dict(values) for _ in range(count)]
    for key, items in lists.items():
        for row, item in zip(rows, items, strict=True):
            row[key] = item
    return rows


def _ports_as_hostlist(text: str) -> str:
    """Add brackets to a port range such as 7001-7003 so that it expands as a host list."""
    return text if "[" in text else f"[{text}]"


def _parse_cluster_setting(setting: Setting, warnings: list[str]) -> dict[str, object]:
    """Return the `Config` attributes that one cluster-wide setting defines. Raises ConfigError."""
    key = SLURM_CONF.key(setting.key)
    problems: list[str] = []
    if key is None or key.setting == "controllers":
        return {}
    try:
        values = parse_key_settings(key, setting.value, problems)
    except ValueError as error:
        raise setting.error(str(error)) from None
    warnings += [f"{setting.file}:{setting.line}: {problem}" for problem in problems]
    return values


def _derive_settings(values: Mapping[str, Any], effective: Mapping[str, Setting]) -> dict[str, object]:
    """Return settings that follow from others, such as the heartbeat interval and the state directory."""
    derived: dict[str, object] = {}
    if "SlurmdTimeout" in effective:
        # Ping a node at least three times before it times out.
        derived["heartbeat_interval"] = min(30_000, max(values["heartbeat_timeout"] // 3, 1))
    if _has_zero_def_mem_per_cpu(effective):  # In flurm.toml, 0 means that there is no default.
        derived["def_mem_per_cpu"] = 0
    if directory := values.get("state_save_location"):
        # Keep FLURM's state apart from slurmctld's files.
        derived["state_dir"] = f"{directory.rstrip('/')}/flurm"
    if "slurmctld_port" in values and "SlurmctldPort" in effective:
        # A port range is stored as its first port and a count.
        derived["slurmctld_port_count"] = len(port_range(effective["SlurmctldPort"].value))
    return derived


def _check_job_id_range(values: Mapping[str, Any], effective: Mapping[str, Setting]) -> None:
    """Raise ConfigError if MaxJobId is less than FirstJobId."""
    lowest, highest = (values.get(name, getattr(Config(), name)) for name in ("first_job_id", "max_job_id"))
    if highest < lowest:
        setting = effective.get("MaxJobId") or effective["FirstJobId"]
        raise setting.error(f"MaxJobId ({highest}) must not be less than FirstJobId ({lowest})")


def _parse_power_actions(conf: ParsedFile, effective: Mapping[str, Setting]) -> dict[str, PowerActionConfig]:
    """Return the PowerAction lines by lower-case name. Raises ConfigError."""
    actions: dict[str, PowerActionConfig] = {}
    for record in conf.records["PowerAction"]:
        name, location = record.name.value, (record.text("Location") or "").lower()
        argv = tuple((record.text("Program") or "").split())  # As in Slurm, quotes do not group arguments.
        if location not in ("slurmctld", "slurmd") or not argv:
            raise record.name.error("a power action needs a Program, and Location=slurmctld or Location=slurmd")
        if name.lower() in actions:
            raise record.name.error(f"power action {name} is defined more than once")
        actions[name.lower()] = PowerActionConfig(name, argv, runs_on_node=location == "slurmd")
    for key in ("ResumeFailProgram", "ResumeProgram", "SuspendProgram"):
        if key in effective and (action := actions.get(effective[key].value.lower())) and action.runs_on_node:
            raise effective[key].error(
                f"nodes run power actions only for reboots; set {key} to a path or an action with Location=slurmctld"
            )
    return actions


def _parse_controllers(conf: ParsedFile, default_port: int) -> tuple[ControllerAddress, ...]:
    """Return the controllers from SlurmctldHost lines, or the legacy ControlMachine and BackupController."""
    controllers = []
    for setting in conf.occurrences("SlurmctldHost"):
        name, _, address = setting.value.partition("(")
        controllers.append(ControllerAddress(address.rstrip(")") or name, default_port, name))
    effective = conf.effective_settings()
    for name_key, address_key in (("ControlMachine", "ControlAddr"), ("BackupController", "BackupAddr")):
        if not conf.occurrences("SlurmctldHost") and name_key in effective:
            name = effective[name_key].value
            controllers.append(
                ControllerAddress(effective.get(address_key, effective[name_key]).value, default_port, name)
            )
    return tuple(controllers)


def _parse_record(record: Record, parsers: Mapping[str, Parser], per_host: tuple[str, ...] = ()) -> dict[str, Any]:
    """Parse the values of a slurm.conf node or partition line, keyed by configuration attribute.

    The attributes in `per_host` are host lists and remain text.
    """
    values: dict[str, Any] = {}
    for key in SLURM_CONF.records[record.name.key].keys:
        setting = record.settings.get(key.name)
        if setting is not None and key.setting in parsers and key.setting not in values:
            values[key.setting] = setting.value if key.setting in per_host else _parse_value(setting, key, parsers)
    return values


def _parse_value(setting: Setting, key: Key, parsers: Mapping[str, Parser]) -> Any:
    """Parse a setting's value. Raises ConfigError with the setting's location if it is invalid."""
    try:
        return parse_key_value(key, setting.value, parsers)
    except ValueError as error:
        raise setting.error(str(error)) from None


def _expand_hostlist(setting: Setting, text: str | None = None) -> list[str]:
    """Expand `text`, or else the setting's value, into host names. Raises ConfigError."""
    try:
        return [name for part in strings(setting.value if text is None else text) for name in expand(part)]
    except ValueError as error:
        raise setting.error(str(error)) from None


def _build_nodes(
    conf: ParsedFile, default_port: int, warnings: list[str], errors: ErrorCollector
) -> tuple[NodeConfig, ...]:
    """Return the nodes of all NodeName records, sorted by name and with DownNodes applied."""
    by_name: dict[str, NodeConfig] = {}
    for record in conf.records["NodeName"]:
        with errors:
            for node in _expand_node_record(record, default_port, warnings):
                if node.name in by_name:
                    raise record.name.error(f"node {node.name} is defined more than once")
                by_name[node.name] = node
    for record in conf.records["DownNodes"]:
        with errors:
            _apply_down_nodes(record, by_name, warnings)
    return tuple(by_name[name] for name in sort_hostnames(by_name))


def _expand_node_record(
    record: Record, default_port: int, warnings: list[str], fallback: Mapping[str, object] | None = None
) -> list[NodeConfig]:
    """Return a `NodeConfig` for each name in one NodeName record."""
    values = {**(fallback or {}), **_parse_record(record, _NODE_PARSERS, _PER_NODE_FIELDS)}
    names = _expand_hostlist(record.name)
    per_node = {key: values.pop(key) for key in _PER_NODE_FIELDS if key in values}
    node_configs: list[NodeConfig] = []
    warning_count = len(warnings)
    try:
        for name, node_values in zip(names, expand_per_node(per_node, len(names)), strict=True):
            if "port" in node_values:
                node_values["port"] = port(node_values["port"])
            # The nodes have the same hardware, so it is checked only once, unless each needs a warning.
            if node_configs and len(warnings) == warning_count:
                node_values.setdefault("address", node_values.setdefault("hostname", name))
                node_configs.append(msgspec.structs.replace(node_configs[0], name=name, **node_values))
            else:
                node_configs.append(nodes.build_node(name, values | node_values, default_port, warnings))
    except ValueError as error:
        raise record.name.error(str(error)) from None
    return node_configs


def _apply_down_nodes(record: Record, by_name: dict[str, NodeConfig], warnings: list[str]) -> None:
    """Set the state and reason of a DownNodes record on its nodes in `by_name`.

    As in Slurm, an unknown node or state only causes a warning.
    """
    state = (record.text("State") or "DOWN").upper()
    location = f"{record.name.file}:{record.name.line}"
    if state not in ("DOWN", "DRAIN", "FAIL", "FAILING"):
        warnings.append(
            f"{location}: State = {state!r}: expected DOWN, DRAIN, FAIL or FAILING; this DownNodes line is ignored"
        )
        return
    for name in _expand_hostlist(record.name):
        if name not in by_name:
            warnings.append(f"{location}: DownNodes lists the unknown node {name}, which is ignored")
            continue
        reason = record.text("Reason") or "Set in slurm.conf"
        by_name[name] = msgspec.structs.replace(by_name[name], state=state, reason=reason)


def _build_partitions(
    conf: ParsedFile, known_nodes: Mapping[str, NodeConfig], fallback: Mapping[str, Any], errors: ErrorCollector
) -> tuple[PartitionConfig, ...]:
    """Return the partitions of all PartitionName records. If several claim to be the default, the last wins."""
    sets = _resolve_node_sets(conf, known_nodes, errors)
    by_feature = {
        record.name.value: text for record in conf.records["NodeSet"] if (text := record.text("Feature")) is not None
    }
    by_name: dict[str, PartitionConfig] = {}
    for record in conf.records["PartitionName"]:
        with errors:
            values = (
                _parse_record(record, _PARTITION_PARSERS) | _parse_legacy_priority(record) | _parse_exclusive(record)
            )
            values["dynamic_features"] = tuple(
                by_feature[part] for part in strings(record.text("Nodes") or "") if part in by_feature
            )
            members, all_nodes = _partition_nodes(record, known_nodes, sets)
            name = record.name.value
            if name in by_name:
                raise record.name.error(f"partition {name} is defined more than once")
            by_name[name] = PartitionConfig(name=name, nodes=members, all_nodes=all_nodes, **{**fallback, **values})
    default = next((partition.name for partition in reversed(by_name.values()) if partition.default), None)
    return tuple(
        msgspec.structs.replace(partition, default=partition.name == default) for partition in by_name.values()
    )


def _parse_exclusive(record: Record) -> dict[str, Any]:
    """Return the settings for which a partition's `Exclusive=` stands. Raises ConfigError."""
    if (setting := record.settings.get("Exclusive")) is None:
        return {}
    if (mode := setting.value.upper()) not in ("NO", "NODE", "USER", "TOPO"):
        raise setting.error("expected NO, NODE, USER or TOPO")
    whole_nodes = {"over_subscribe": "EXCLUSIVE"} if mode == "NODE" else {}
    return {"exclusive_user": mode == "USER", "exclusive_topo": mode == "TOPO", **whole_nodes}


def _parse_legacy_priority(record: Record) -> dict[str, Any]:
    """Return the priority tier and job factor that a partition's legacy `Priority=` sets.

    PriorityTier and PriorityJobFactor take precedence if they are on the same line or a later one.
    """
    setting = record.settings.get("Priority")
    if setting is None:
        return {}
    key = SLURM_CONF.records["PartitionName"].key("Priority")
    assert key is not None
    priority = _parse_value(setting, key, _PARTITION_PARSERS)
    names = {"priority_tier": "PriorityTier", "priority_job_factor": "PriorityJobFactor"}
    overridden = {
        name for name, key in names.items() if key in record.settings and record.settings[key].line >= setting.line
    }
    return {name: priority for name in names if name not in overridden}


def _resolve_node_sets(
    conf: ParsedFile, known_nodes: Mapping[str, NodeConfig], errors: ErrorCollector
) -> dict[str, list[str]]:
    """Return the node names of each NodeSet."""
    node_sets: dict[str, list[str]] = {}
    for record in conf.records["NodeSet"]:
        members: list[str] = []
        with errors:
            if feature := record.settings.get("Feature"):
                members += [node.name for node in known_nodes.values() if feature.value in node.features]
            if setting := record.settings.get("Nodes"):
                members += _require_known_nodes(setting, _expand_hostlist(setting), known_nodes)
        node_sets[record.name.value] = members
    return node_sets


def _partitions_using(conf: ParsedFile, node_set: str) -> tuple[str, ...]:
    """Return the names of the partitions whose Nodes list includes the node set."""
    records = conf.records["PartitionName"]
    return tuple(record.name.value for record in records if node_set in strings(record.text("Nodes") or ""))


def _expand_excluded_node_sets(setting: Setting, sets: Mapping[str, list[str]]) -> str:
    """Return the SuspendExcNodes value with each node set replaced by its nodes."""
    entries: list[str] = []
    for entry in strings(setting.value):
        name, colon, count = entry.partition(":")
        hostlists = strings(fold(sets[name])) if name in sets else (name,)
        if colon and len(hostlists) > 1:
            raise setting.error(
                f"cannot apply a count to node set {name}: its nodes must form a single host range, such as n[1-8]"
            )
        entries += [hostlist + colon + count for hostlist in hostlists]
    return ",".join(entries)


def _partition_nodes(
    record: Record, known: Collection[str], sets: Mapping[str, list[str]]
) -> tuple[tuple[str, ...], bool]:
    """Return a partition record's unique node names, in order, and whether it has Nodes=ALL."""
    setting = record.settings.get("Nodes")
    if setting is None or not setting.value:
        return (), False
    names: list[str] = []
    for part in strings(setting.value):
        if part.upper() == "ALL":
            return tuple(known), True
        names += sets[part] if part in sets else _require_known_nodes(setting, _expand_hostlist(setting, part), known)
    return tuple(dict.fromkeys(names)), False


def _require_known_nodes(setting: Setting, names: list[str], known: Collection[str]) -> list[str]:
    """Return `names` unchanged, or raise ConfigError if one of them is not in `known`."""
    for name in names:
        if name not in known:
            raise setting.error(f"unknown node {name}", closest_match(name, known))
    return names
