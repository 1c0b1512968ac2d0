"""What an existing site's slurm.conf means for FLURM.

What a key sets is said by its row in flurm.config.slurmconf; every key is kept as text as well, so that `scontrol show
config` gives it back. Nodes and partitions follow Slurm's rules: host lists in names, addresses and ports, DEFAULT
records, node sets, the last default partition wins.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

import flurm.config.nodes as nodes
import flurm.config.settings as settings
from flurm.config.errors import ConfigError, nearest
from flurm.config.machine import Machine
from flurm.config.reading import defaults, settings_of, value_of
from flurm.config.records import Config, ControllerAddress, NodeConfig, NodeSetConfig, PartitionConfig
from flurm.config.roles import Role
from flurm.config.show_cgroup import settings_beside
from flurm.config.site_settings import SiteSettings
from flurm.config.slurmconf import SLURM_CONF, Parsed, Record, Setting, parse_slurm_conf, read_slurm_conf
from flurm.config.slurmconf.keys import Key
from flurm.config.slurmconf.kinds import port_range
from flurm.config.topology import switches_beside
from flurm.config.values import Parser, port, strings
from protocol.hostlist import expand, fold, in_order

_PER_HOST = ("hostname", "address", "bcast_address", "port")
_NODE = {each.target: each.parse for each in settings.NODE}
_PARTITION = {each.target: each.parse for each in settings.PARTITION}


class Site(msgspec.Struct):
    """A site as its slurm.conf describes it; settings are attributes of Config that do not follow from texts."""

    settings: dict[str, Any]
    controllers: tuple[ControllerAddress, ...]
    nodes: tuple[NodeConfig, ...]
    partitions: tuple[PartitionConfig, ...]


def read(path: str, machine: Machine, warnings: list[str], role: Role = Role.CONTROLLER) -> Site:
    """Read the slurm.conf at path. Raises ConfigError, which tells all that is wrong."""
    return interpret(read_slurm_conf(path), machine, warnings, role)


def interpret(conf: Parsed, machine: Machine, warnings: list[str], role: Role = Role.CONTROLLER) -> Site:
    """Return what conf means on this machine; oddities that Slurm lets pass are added to warnings."""
    warnings += conf.warnings
    faults = Faults(conf.faults)
    last = conf.last()
    found: dict[str, Any] = {"default_time_limit": None, "max_time_limit": None} | defaults()
    for setting in last.values():
        with faults:
            found |= _settings(setting, warnings)
    found |= _derived(found, last)
    with faults:
        _check_ids(found, last)
    controllers = _controllers(conf, found.get("slurmctld_port", 6817))
    unseen = [each.host for each in controllers if ":" in each.host and not found.get("enable_ipv6")]
    warnings += [
        (f"Slurm's programs need CommunicationParameters=EnableIPv6 to reach the controller address {each}")
        for each in unseen
    ]
    here = (each for name in (machine.hostname, "localhost") for each in controllers if each.name.split(".")[0] == name)
    own = next(here, None)
    if own is not None:
        found |= {"controller_name": own.name, "slurmctld_host": own.host}
    site_nodes = _nodes(conf, found.get("slurmd_port", 6818), warnings, faults)
    usual = {"disable_root_jobs": found.get("disable_root_jobs", False)}
    by_name = {each.name: each for each in site_nodes}
    site_partitions = tuple(nodes.settled(each, warnings) for each in _partitions(conf, by_name, usual, faults))
    warnings += _of_no_memory(conf)
    found["node_defaults"] = {key: each.value for key, each in conf.defaults["NodeName"].items()}
    found["node_sets"] = {
        each.name.value: NodeSetConfig(each.text("Nodes") or "", each.text("Feature"), _made_of(conf, each.name.value))
        for each in conf.records["NodeSet"]
    }
    with faults:
        plugin = last["TopologyPlugin"].value if "TopologyPlugin" in last and role is not Role.COMMAND else None
        found["switches"] = switches_beside(conf.path, plugin, [each.name for each in site_nodes], warnings)
    found["cgroup"] = settings_beside(conf.path, warnings)
    texts = raw(conf)
    if "SuspendExcNodes" in last and conf.records["NodeSet"]:
        with faults:
            texts["SuspendExcNodes"] = _without_sets(last["SuspendExcNodes"], _node_sets(conf, by_name, Faults(())))
    faults.raise_all()
    found = {name: value for name, value in found.items() if name not in SiteSettings.__struct_fields__}
    found |= {"slurm_conf": conf.path, "slurm": texts}
    return Site(found, controllers, site_nodes, site_partitions)


def raw(conf: Parsed) -> dict[str, str]:
    """Return key -> text in force, of keys that may stand several times all of it, joined by commas."""
    repeated = [key.name for key in SLURM_CONF.keys if key.repeated]
    joined = {key: ",".join(each.value for each in conf.all_of(key)) for key in repeated}
    return {key: joined.get(key, each.value) for key, each in conf.last().items()}


def _of_no_memory(conf: Parsed) -> list[str]:
    """Under older releases a partition's jobs that name no memory then count for none, and share a node."""
    last = conf.last()
    is_counted = "SelectTypeParameters" not in last or "memory" in last["SelectTypeParameters"].value.lower()
    if not is_counted or _is_without_memory(last):
        return []
    zeros = (
        each.settings["DefMemPerCPU"] for each in conf.records["PartitionName"] if _is_without_memory(each.settings)
    )
    said = (
        "DefMemPerCPU=0 is ignored on a partition, as in Slurm 26.05; to allocate no memory to jobs that request "
        "none, set DefMemPerCPU=0 for the whole cluster"
    )
    return [*dict.fromkeys(f"{each.file}:{each.line}: {said}" for each in zeros)]


def _is_without_memory(settings: Mapping[str, Setting]) -> bool:
    return "DefMemPerCPU" in settings and settings["DefMemPerCPU"].value == "0"


class Faults:
    """A block that begins `with faults:` may raise ConfigError; all of them are told at the end."""

    def __init__(self, found: Sequence[ConfigError]) -> None:
        self.found = list(found)

    def __enter__(self) -> None: ...

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if isinstance(error, ConfigError):
            self.found.append(error)
        return isinstance(error, ConfigError)

    def raise_all(self) -> None:
        """Raise what has been found, if anything."""
        if self.found:
            raise ConfigError.of_all(self.found)


def node_line(
    text: str, default_port: int, site: Mapping[str, str] | None = None, **usual: object
) -> tuple[NodeConfig, ...]:
    """Return the nodes of one line NodeName=..., as administrators and dynamic nodes send it.

    What the line leaves out is taken from site (key -> text, as of NodeName=DEFAULT), else from usual (attributes of
    NodeConfig). Raises ConfigError, ValueError.
    """
    if "\n" in text or not text.lower().startswith("nodename="):
        raise ConfigError("expected one line that begins with NodeName=", value=text[:80])
    conf = parse_slurm_conf(text, "node line").checked()
    records = conf.records["NodeName"]
    if conf.settings or len(records) != 1:
        raise ConfigError("expected one or more node names after NodeName=", value=text[:80])
    (own,) = records
    inherited = {key: Setting(key, value, "NodeName=DEFAULT", 0) for key, value in (site or {}).items()}
    return tuple(_nodes_of(Record(own.name, inherited | own.settings), default_port, [], usual))


def one_by_one(given: Mapping[str, object], count: int) -> list[dict[str, object]]:
    """What is given for so many nodes, for each of them: addresses, names and ports may be host lists.

    Raises ValueError where a list has neither one entry nor count of them.
    """
    lists: dict[str, list[str]] = {}
    for key in _PER_HOST:
        if isinstance(value := given.get(key), str):
            each = expand(_bracketed_ports(value) if key == "port" else value)
            if len(each) not in (1, count):
                raise ValueError(f"expected 1 or {count} values (one per node) in {key} {value!r}, found {len(each)}")
            lists[key] = each if len(each) == count else each * count
    return [{**given, **{key: each[number] for key, each in lists.items()}} for number in range(count)]


def _bracketed_ports(text: str) -> str:
    """Ports are numbers alone, so 7001-7003 is a range without brackets too."""
    return text if "[" in text else f"[{text}]"


def _settings(setting: Setting, warnings: list[str]) -> dict[str, object]:
    """What a line sets that is no record. Raises ConfigError."""
    key = SLURM_CONF.key(setting.key)
    odd: list[str] = []
    if key is None or key.sets == "controllers":
        return {}
    try:
        found = settings_of(key, setting.value, odd)
    except ValueError as wrong:
        raise setting.wrong(str(wrong)) from None
    warnings += [f"{setting.file}:{setting.line}: {each}" for each in odd]
    return found


def _derived(found: Mapping[str, Any], last: Mapping[str, Setting]) -> dict[str, object]:
    """Settings that follow from others: a node is asked three times while it may be silent, FLURM's state lies in a
    folder of its own beside slurmctld's, and a range of ports is its first and their number."""
    derived: dict[str, object] = {}
    if "SlurmdTimeout" in last:
        derived["heartbeat_interval"] = min(30_000, max(found["heartbeat_timeout"] // 3, 1))
    if _is_without_memory(last):  # in flurm.toml 0 means that there is no default
        derived["def_mem_per_cpu"] = 0
    if folder := found.get("state_save_location"):
        derived["state_dir"] = f"{folder.rstrip('/')}/flurm"
    if "slurmctld_port" in found and "SlurmctldPort" in last:
        derived["slurmctld_port_count"] = len(port_range(last["SlurmctldPort"].value))
    return derived


def _check_ids(found: Mapping[str, Any], last: Mapping[str, Setting]) -> None:
    lowest, highest = (found.get(name, getattr(Config(), name)) for name in ("first_job_id", "max_job_id"))
    if highest < lowest:
        key = last.get("MaxJobId") or last["FirstJobId"]
        raise key.wrong(f"MaxJobId ({highest}) must not be less than FirstJobId ({lowest})")


def _controllers(conf: Parsed, default_port: int) -> tuple[ControllerAddress, ...]:
    """Return every SlurmctldHost=name[(address)]; ControlMachine and BackupController are their older names."""
    found = []
    for setting in conf.all_of("SlurmctldHost"):
        name, _, address = setting.value.partition("(")
        found.append(ControllerAddress(address.rstrip(")") or name, default_port, name))
    last = conf.last()
    for old, old_address in (("ControlMachine", "ControlAddr"), ("BackupController", "BackupAddr")):
        if not conf.all_of("SlurmctldHost") and old in last:
            name = last[old].value
            found.append(ControllerAddress(last.get(old_address, last[old]).value, default_port, name))
    return tuple(found)


def _values(record: Record, parsers: Mapping[str, Parser], per_host: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return attribute -> parsed value of a record; attributes in per_host stay text, being host lists."""
    found: dict[str, Any] = {}
    for key in SLURM_CONF.records[record.name.key].keys:
        setting = record.settings.get(key.name)
        if setting is not None and key.sets in parsers and key.sets not in found:
            found[key.sets] = setting.value if key.sets in per_host else _parsed(setting, key, parsers)
    return found


def _parsed(setting: Setting, key: Key, parsers: Mapping[str, Parser]) -> Any:
    try:
        return value_of(key, setting.value, parsers)
    except ValueError as wrong:
        raise setting.wrong(str(wrong)) from None


def _expanded(setting: Setting, text: str | None = None) -> list[str]:
    try:
        return [name for part in strings(setting.value if text is None else text) for name in expand(part)]
    except ValueError as wrong:
        raise setting.wrong(str(wrong)) from None


def _nodes(conf: Parsed, default_port: int, warnings: list[str], faults: Faults) -> tuple[NodeConfig, ...]:
    found: dict[str, NodeConfig] = {}
    for record in conf.records["NodeName"]:
        with faults:
            for each in _nodes_of(record, default_port, warnings):
                if each.name in found:
                    raise record.name.wrong(f"node {each.name} is defined more than once")
                found[each.name] = each
    for record in conf.records["DownNodes"]:
        with faults:
            _take_down(record, found, warnings)
    return tuple(found[name] for name in in_order(found))


def _nodes_of(
    record: Record, default_port: int, warnings: list[str], usual: Mapping[str, object] | None = None
) -> list[NodeConfig]:
    given = {**(usual or {}), **_values(record, _NODE, _PER_HOST)}
    names = _expanded(record.name)
    found = []
    try:
        for name, own in zip(names, one_by_one(given, len(names)), strict=True):
            if "port" in own:
                own["port"] = port(own["port"])
            found.append(nodes.node(name, own, default_port, warnings))
    except ValueError as wrong:
        raise record.name.wrong(str(wrong)) from None
    return found


def _take_down(record: Record, found: dict[str, NodeConfig], warnings: list[str]) -> None:
    """Give the nodes of a DownNodes line its state and reason; as in Slurm, unknown names and states are no error."""
    state = (record.text("State") or "DOWN").upper()
    where = f"{record.name.file}:{record.name.line}"
    if state not in ("DOWN", "DRAIN", "FAIL", "FAILING"):
        warnings.append(
            f"{where}: State = {state!r}: expected DOWN, DRAIN, FAIL or FAILING; this DownNodes line is ignored"
        )
        return
    for name in _expanded(record.name):
        if name not in found:
            warnings.append(f"{where}: DownNodes lists the unknown node {name}, which is ignored")
            continue
        reason = record.text("Reason") or "Set in slurm.conf"
        found[name] = msgspec.structs.replace(found[name], state=state, reason=reason)


def _partitions(
    conf: Parsed, known: Mapping[str, NodeConfig], usual: Mapping[str, Any], faults: Faults
) -> tuple[PartitionConfig, ...]:
    sets = _node_sets(conf, known, faults)
    by_feature = {
        record.name.value: text for record in conf.records["NodeSet"] if (text := record.text("Feature")) is not None
    }
    found: dict[str, PartitionConfig] = {}
    for record in conf.records["PartitionName"]:
        with faults:
            given = _values(record, _PARTITION) | _old_priority(record)
            given["dynamic_features"] = tuple(
                by_feature[part] for part in strings(record.text("Nodes") or "") if part in by_feature
            )
            members, everyone = _members(record, known, sets)
            name = record.name.value
            if name in found:
                raise record.name.wrong(f"partition {name} is defined more than once")
            found[name] = PartitionConfig(name=name, nodes=members, all_nodes=everyone, **{**usual, **given})
    default = next((each.name for each in reversed(found.values()) if each.default), None)
    return tuple(msgspec.structs.replace(each, default=each.name == default) for each in found.values())


def _old_priority(record: Record) -> dict[str, Any]:
    """Return what Priority= means: tier and job factor both, unless they are named as close by as it is."""
    old = record.settings.get("Priority")
    if old is None:
        return {}
    key = SLURM_CONF.records["PartitionName"].key("Priority")
    assert key is not None
    both = _parsed(old, key, _PARTITION)
    names = {"priority_tier": "PriorityTier", "priority_job_factor": "PriorityJobFactor"}
    nearer = {name for name, key in names.items() if key in record.settings and record.settings[key].line >= old.line}
    return {name: both for name in names if name not in nearer}


def _node_sets(conf: Parsed, known: Mapping[str, NodeConfig], faults: Faults) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for record in conf.records["NodeSet"]:
        members: list[str] = []
        with faults:
            if feature := record.settings.get("Feature"):
                members += [each.name for each in known.values() if feature.value in each.features]
            if named := record.settings.get("Nodes"):
                members += _checked(named, _expanded(named), known)
        found[record.name.value] = members
    return found


def _made_of(conf: Parsed, node_set: str) -> tuple[str, ...]:
    """Return the partitions that name a set."""
    records = conf.records["PartitionName"]
    return tuple(each.name.value for each in records if node_set in strings(each.text("Nodes") or ""))


def _without_sets(setting: Setting, sets: Mapping[str, list[str]]) -> str:
    """Return SuspendExcNodes with the nodes of the sets that it names."""
    words: list[str] = []
    for word in strings(setting.value):
        name, colon, count = word.partition(":")
        lists = strings(fold(sets[name])) if name in sets else (name,)
        if colon and len(lists) > 1:
            raise setting.wrong(
                f"cannot apply a count to node set {name}: its nodes must form a single host range, such as n[1-8]"
            )
        words += [each + colon + count for each in lists]
    return ",".join(words)


def _members(record: Record, known: Collection[str], sets: Mapping[str, list[str]]) -> tuple[tuple[str, ...], bool]:
    """Return the nodes of a partition record, in order and each once, and whether it takes every node."""
    setting = record.settings.get("Nodes")
    if setting is None or not setting.value:
        return (), False
    names: list[str] = []
    for part in strings(setting.value):
        if part.upper() == "ALL":
            return tuple(known), True
        names += sets[part] if part in sets else _checked(setting, _expanded(setting, part), known)
    return tuple(dict.fromkeys(names)), False


def _checked(setting: Setting, names: list[str], known: Collection[str]) -> list[str]:
    for name in names:
        if name not in known:
            raise setting.wrong(f"unknown node {name}", nearest(name, known))
    return names
