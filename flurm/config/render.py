"""Writes the slurm.conf that unmodified Slurm programs need to work with this cluster.

Clients need to know where the controller is, how to prove who they are, and the nodes that srun talks to; slurmd
needs a little more. Whatever a site's own slurm.conf said is kept, except where flurm.toml says otherwise; what else is
said, and what not to clients, is in the rows of flurm.config.slurmconf.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby

import msgspec

from flurm.config.accounting import texts_for_clients
from flurm.config.addresses import uses_ipv6
from flurm.config.munge_key import SYSTEM_SOCKET, munge_socket_path
from flurm.config.plugstack import plugstack_file
from flurm.config.records import Config, ControllerAddress, NodeConfig, PartitionConfig
from flurm.config.select_types import unsaid
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import RecordKind, Told
from flurm.config.slurmconf.record_keys import NODE_NAME, PARTITION_NAME
from flurm.config.texts import binding_told, text_in_force
from protocol.hostlist import fold

_SLURMD_DEFAULTS = {
    "ProctrackType": "proctrack/linuxproc",
    "TaskPlugin": "task/none",
    "SlurmdPidFile": "/run/slurmd.%n.pid",
}
_ANYWHERE = ("", "0.0.0.0", "::", "localhost")  # noqa: S104 slurmctld's default


def render_slurm_conf(config: Config, *, for_client: bool = True) -> str:
    """Return the text of a slurm.conf for clients, or (for_client=False) for real slurmd."""
    lines = [f"# Written by FLURM for cluster {config.cluster_name}; made anew by `flurm client-config`."]
    lines += [_line("ClusterName", config.cluster_name)]
    lines += [_line("SlurmctldHost", host) for host in _hosts(config)]
    lines += [_line(key, text) for key, text in sorted(_texts(config, for_client=for_client))]
    lines += [_node_line(alike) for _, alike in groupby(config.nodes, _what_all_share)]
    features = dict.fromkeys(each for part in config.partitions for each in part.dynamic_features)
    lines += [_node_set(each) for each in features]
    lines += [_partition_line(each) for each in config.partitions]
    return "\n".join(lines) + "\n"


def _texts(config: Config, *, for_client: bool) -> Iterator[tuple[str, str]]:
    """Key and text of what is said beside controllers, nodes and partitions."""
    addresses = [host.rpartition("(")[2].rstrip(")") for host in _hosts(config)]
    own = _made_of_several(config) | texts_for_clients(config, addresses) | (binding_told(config) if for_client else {})
    usual = {} if for_client else _usual_for_slurmd(config)
    own |= dict.fromkeys(unsaid(config))
    for key in SLURM_CONF.keys:
        if key.sets in ("controllers", "cluster_name") or (
            for_client and key.told is Told.NEVER and key.name not in own
        ):
            continue
        is_said = key.told is Told.ALWAYS or key.name in config.slurm
        text = own[key.name] if key.name in own else text_in_force(config, key) if is_said else usual.get(key.name)
        if text is not None:
            yield key.name, text


def _usual_for_slurmd(config: Config) -> dict[str, str]:
    """What holds where the site says nothing. With PrologFlags=X11 Slurm's programs end at proctrack/linuxproc: there
    they keep their own default."""
    usual = _SLURMD_DEFAULTS | {"SlurmdSpoolDir": f"{config.spool_dir}/slurmd.%n"}
    if "x11" in config.prolog_flags:
        del usual["ProctrackType"]
    return usual


def _hosts(config: Config) -> list[str]:
    """Return name(address) of each controller that listens on our port: a slurm.conf knows but one port."""
    same = [each for each in config.all_controllers if each.port == config.slurmctld_port]
    return list(dict.fromkeys(_host(config, each) for each in same or config.all_controllers))


def _host(config: Config, each: ControllerAddress) -> str:
    own = each.host == config.slurmctld_host
    name = each.name or (config.controller_name if own else each.host)
    address = each.host
    if address in _ANYWHERE:
        address = "127.0.0.1" if address == "localhost" else name
    return name if address == name else f"{name}({address})"


def _made_of_several(config: Config) -> dict[str, str | None]:
    """Keys that no single setting stands for."""
    socket = munge_socket_path(config)
    munge = config.auth_type == "munge"
    first, last = config.slurmctld_port, config.slurmctld_port + config.slurmctld_port_count - 1
    options = [f"socket={socket}"] if munge and socket != SYSTEM_SOCKET else []
    options += [f"ttl={config.munge_ttl}"] if munge and config.munge_ttl != 300 else []
    return {
        "AuthInfo": ",".join(options) or config.slurm.get("AuthInfo"),
        "CommunicationParameters": _communication(config),
        "CredType": config.implied_cred_type or config.slurm.get("CredType"),
        "GresTypes": _gres_types(config),
        "PlugStackConfig": plugstack_file(config) or config.plug_stack_config,
        "SlurmctldPort": str(first) if first == last else f"{first}-{last}",
    }


def _communication(config: Config) -> str | None:
    """Slurm's programs go to an IPv6 address only where they are told to."""
    given = config.slurm.get("CommunicationParameters", "")
    is_missing = uses_ipv6(config) and not config.enable_ipv6
    return ",".join(filter(None, (given, "EnableIPv6" if is_missing else ""))) or None


def _gres_types(config: Config) -> str | None:
    """Return the kinds of generic resources that nodes may have; Slurm refuses a Gres whose type is not declared."""
    kinds = {part.split(":")[0]: None for node in config.nodes if node.gres for part in node.gres.split(",")}
    kinds |= {"gpu": None} if config.slurm_conf is None else {}
    return config.gres_types or ",".join(kinds) or None


def _line(key: str, value: str) -> str:
    value = value.replace("\\", "\\\\")
    quoted = f'"{value}"' if any(each in value for each in " \t") else value.replace("#", "\\#")
    return f"{key}={quoted}"


def _record(kind: RecordKind, name: str, values: Mapping[str, object], usual: object) -> str:
    """A line that opens a record: what is always said, and what is not as usual. Keys that some release does not know
    stay away."""
    said: dict[str, str] = {}
    for key in kind.keys:
        value = values.get(key.sets)
        if key.sets in said or key.since or (key.told is not Told.ALWAYS and value == getattr(usual, key.sets, None)):
            continue
        if (text := key.kind.text(value)) is not None:
            said[key.sets] = _line(key.name, text)
    return " ".join([f"{kind.name}={name}", *said.values()])


def _what_all_share(node: NodeConfig) -> NodeConfig:
    """What the nodes of one line have in common: clients read a line in the time that a node takes. A name with a colon
    is an IPv6 address, which can't stand in a list."""
    if node.bcast_address is not None or ":" in node.address:
        return node
    return msgspec.structs.replace(node, name="", hostname="", address="")


def _node_line(alike: Iterable[NodeConfig]) -> str:
    nodes = list(alike)
    names, hosts = [each.name for each in nodes], [each.hostname or each.name for each in nodes]
    addresses = [each.address or host for each, host in zip(nodes, hosts, strict=True)]
    own = {
        "hostname": "" if hosts == names else fold(hosts),
        "address": "" if addresses == hosts else fold(addresses),
        "sockets_per_board": nodes[0].sockets // nodes[0].boards,
        "sockets": _NODE.sockets,
    }
    return _record(NODE_NAME, fold(names), msgspec.structs.asdict(nodes[0]) | own, _NODE)


_NODE, _PARTITION = NodeConfig(name=""), PartitionConfig(name="")


def _node_set(feature: str) -> str:
    return f"NodeSet=feature_{feature} Feature={feature}"


def _members(part: PartitionConfig) -> str:
    """The nodes that there are, and the node sets by which those belong that join later."""
    sets = [f"feature_{feature}" for feature in part.dynamic_features]
    return ",".join([fold(part.nodes), *sets] if part.nodes else sets)


def _partition_line(part: PartitionConfig) -> str:
    own = {"nodes": "ALL" if part.all_nodes else _members(part)}
    return _record(PARTITION_NAME, part.name, msgspec.structs.asdict(part) | own, _PARTITION)
