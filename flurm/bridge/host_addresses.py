"""The table of the cluster's host names and addresses, from which managed hosts maintain their /etc/hosts.

Nodes choose their own names, so the table is untrusted text. `flurm.app.etc_hosts` decides what a host takes from it.
"""

import hashlib
import re
from typing import NamedTuple

import msgspec

from flurm.config.records import ControllerAddress
from flurm.core.records.cluster import Cluster
from flurm.core.records.state_cache import StateCache

NODES_PER_S = 1000
"""The rate at which a controller rereads node records to notice changed addresses."""
_ALIAS = re.compile(r"([^,:]*):\[([^\]]*)\]:([^,]*)")


class HostAddress(NamedTuple):
    """A controller or a node. `hostname` is what the machine calls itself, if that differs from `name`."""

    name: str
    address: str
    hostname: str = ""


class AddressTable(NamedTuple):
    """The controllers, then the nodes in the order in which they joined, and a digest that changes with them."""

    digest: str
    hosts: tuple[HostAddress, ...]


_TABLES = StateCache[tuple[object, ...], AddressTable]("node_order", 2)


def current_table(cluster: Cluster, controllers: tuple[ControllerAddress, ...], now_s: int) -> AddressTable:
    """Return the cluster's table. Added and deleted nodes show at once, and a changed address after a short time."""
    cache, key = _TABLES.for_state(cluster), (controllers, now_s // (1 + len(cluster.nodes) // NODES_PER_S))
    if (table := cache.get(key)) is None:
        nodes = (cluster.nodes[name] for name in cluster.node_order)
        hosts = (
            *(HostAddress(entry.name, entry.host) for entry in controllers),
            *(_node_address(node.name, node.address, node.hostname) for node in nodes),
        )
        table = cache[key] = AddressTable(hashlib.sha256(msgspec.json.encode(hosts)).hexdigest(), hosts)
    return table


def find_plain_nodes(cluster: Cluster) -> tuple[tuple[str, int], ...]:
    """Return each (host, port) under which programs may know a node that has registered without TLS."""
    nodes = [node for node in cluster.nodes.values() if node.facts and not node.facts.serves_tls]
    names = ((node.port, (node.name, node.address or node.hostname, node.bcast_address)) for node in nodes)
    return tuple(sorted({(host, port) for port, hosts in names for host in hosts if host}))


def parse_alias_list(text: str) -> list[HostAddress]:
    """Return the nodes in the `name:[address]:hostname` list of a job's credential."""
    return [_node_address(*match.groups()) for match in _ALIAS.finditer(text)]


def _node_address(name: str, address: str, hostname: str) -> HostAddress:
    return HostAddress(name, address, "" if hostname == name else hostname)
