"""`scontrol show licenses`, `show topology` and `show topoconf`."""

import sys
from collections.abc import Iterator
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand
from protocol.messages.stats import LicenseInfo, LicenseInfoRequest, LicenseInfoResponse
from protocol.messages.topology import (
    TopoConfig,
    TopologyBlock,
    TopologyInfoRequest,
    TopologyInfoResponse,
    TopologySwitch,
)
from protocol.versions import Version


def show_licenses(name: str | None, controller: ControllerClient, *, one_line: bool) -> int:
    """Print all licenses or the named one, and return the exit status."""
    request = LicenseInfoRequest(show_flags=int(ShowFlag.ALL))
    try:
        entries = controller.fetch(LicenseInfoResponse, MessageType.REQUEST_LICENSE_INFO, request).lic
    except RpcError as error:
        raise CommandError(f"slurm_load_licenses error: {error}") from error
    if not entries:
        print("No licenses configured in Slurm.")
    for entry in entries:
        if name in (None, entry.lic_array_name):
            print((" " if one_line else "\n    ").join(_license_lines(entry)))
    return 0


def _license_lines(entry: LicenseInfo) -> Iterator[str]:
    """Yield the lines of one license for `scontrol show licenses`."""
    total, used, reserved = entry.lic_array_total, entry.lic_array_in_use, entry.lic_array_reserved
    free = max(0, total - used - entry.lic_array_last_deficit)
    yield f"LicenseName={entry.lic_array_name}"
    remote = "yes" if entry.lic_array_remote else "no"
    yield f"Total={total} Used={used} Free={free} Reserved={reserved} Remote={remote}"


def request_topology_fields(controller: ControllerClient) -> None:
    """Prefer a protocol version that has the Topology of nodes and partitions, if the site has topology.yaml."""
    path = controller.config.slurm_conf
    if path and Path(path).with_name("topology.yaml").is_file():
        controller.prefer_version(Version.V25_05)


def show_topoconf(controller: ControllerClient) -> int:
    """Print the topologies in effect as a topology.yaml, and return 0."""
    try:
        sys.stdout.write(controller.fetch(TopoConfig, MessageType.REQUEST_TOPO_CONFIG, None).config or "")
    except RpcError as error:
        raise CommandError(f"slurm_load_topo_config error: {error}") from error
    return 0


def show_topology(
    name: str | None, controller: ControllerClient, unit: str | None = None, nodes: str | None = None
) -> int:
    """Print the switches or blocks of a topology that are named `unit` and contain all `nodes`, and return 0.

    If `name` is not a topology, it selects a switch, block or node of the default one, as it did up to Slurm 24.11.
    """
    controller.prefer_version(Version.V25_05)
    controller.prefer_version(Version.V24_11)  # 22.05 has no blocks.
    entries = _fetch_units(name, controller)
    is_topology = entries is not None
    entries = _fetch_units(None, controller) if entries is None else entries
    if not entries:
        print("scontrol: error: No topology information available", file=sys.stderr)
        return 0
    wanted = "block" if isinstance(entries[0], TopologyBlock) else "switch"
    # An older controller ignores the name, which shows in that it also accepts one that no topology has.
    if name and (not is_topology or _fetch_units(" ", controller) is not None):
        named = [entry for entry in entries if entry.name == name]
        entries = named or [entry for entry in entries if name in _node_names(entry.nodes)]
        wanted = f"switch or node named {name}"
    if unit:
        entries, wanted = [entry for entry in entries if entry.name == unit], f"{wanted} named {unit}"
    if nodes:
        required = set(_node_names(nodes))
        entries = [entry for entry in entries if required and required.issubset(_node_names(entry.nodes))]
        wanted += f" with nodes {nodes}"
    for entry in entries:
        print(_block_line(entry) if isinstance(entry, TopologyBlock) else _switch_line(entry))
    if not entries:
        print(f"scontrol: error: Topology information contains no {wanted}", file=sys.stderr)
    return 0


def _fetch_units(name: str | None, controller: ControllerClient) -> list[TopologySwitch | TopologyBlock] | None:
    """Return the units of the named or default topology, or None if the controller has no such topology."""
    try:
        response = controller.fetch(TopologyInfoResponse, MessageType.REQUEST_TOPO_INFO, TopologyInfoRequest(name))
    except RpcError as error:
        if error.number == Errno.ESLURM_REQUESTED_TOPO_CONFIG_UNAVAILABLE:
            return None
        raise CommandError(f"slurm_load_topo error: {error}") from error
    return _switches_and_blocks(response)


def _switches_and_blocks(response: TopologyInfoResponse) -> list[TopologySwitch | TopologyBlock]:
    """Return the switches and blocks from either the current response layout or that up to 23.02."""
    old = (
        TopologySwitch(
            e.topo_array_level, e.topo_array_link_speed, e.topo_array_name, e.topo_array_nodes, e.topo_array_switches
        )
        for e in response.data.switches
    )
    return [*old, *response.topo_info.switches, *response.topo_info.blocks]


def _node_names(hostlist: str | None) -> list[str]:
    """Return the nodes of a hostlist, or [] if it is invalid."""
    try:
        return expand(hostlist or "")
    except HostlistError:
        return []


def _block_line(block: TopologyBlock) -> str:
    """Format a block's line of `scontrol show topology`."""
    line = f"{'AggregatedBlock' if block.aggregated else 'BlockName'}={block.name} BlockIndex={block.block_index}"
    return (
        line
        + (f" Nodes={block.nodes}" if block.nodes is not None else "")
        + (f" BlockSize={block.size}" if block.size else "")
    )


def _switch_line(switch: TopologySwitch) -> str:
    """Format a switch's line of `scontrol show topology`."""
    line = f"SwitchName={switch.name} Level={switch.level} LinkSpeed={switch.link_speed}"
    line += f" Nodes={switch.nodes}" if switch.nodes is not None else ""
    return line + (f" Switches={switch.switches}" if switch.switches else "")
