"""`scontrol show licenses` and `show topology`."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from protocol.constants import MessageType, ShowFlag
from protocol.hostlist import HostlistError, expand
from protocol.messages.stats import LicenseInfo, LicenseInfoRequest, LicenseInfoResponse
from protocol.messages.topology import TopologyBlock, TopologyInfoRequest, TopologyInfoResponse, TopologySwitch
from protocol.versions import Version

__all__ = ["show_licenses", "show_topology"]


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


def show_topology(name: str | None, controller: ControllerClient) -> int:
    """Print all switches or blocks, the named one, or those containing the named node, and return 0."""
    controller.prefer_version(Version.V24_11)  # 22.05 has no blocks.
    try:
        response = controller.fetch(TopologyInfoResponse, MessageType.REQUEST_TOPO_INFO, TopologyInfoRequest())
    except RpcError as error:
        raise CommandError(f"slurm_load_topo error: {error}") from error
    entries = _switches_and_blocks(response)
    if not entries:
        print("scontrol: error: No topology information available", file=sys.stderr)
        return 0
    matches = [entry for entry in entries if name in (None, entry.name)]
    matches = matches or [entry for entry in entries if name in _node_names(entry)]
    for entry in matches:
        print(_block_line(entry) if isinstance(entry, TopologyBlock) else _switch_line(entry))
    if not matches:
        print(f"scontrol: error: Topology information contains no switch or node named {name}", file=sys.stderr)
    return 0


def _switches_and_blocks(response: TopologyInfoResponse) -> list[TopologySwitch | TopologyBlock]:
    """Return the switches and blocks from either the current response layout or that up to 23.02."""
    old = (
        TopologySwitch(
            e.topo_array_level, e.topo_array_link_speed, e.topo_array_name, e.topo_array_nodes, e.topo_array_switches
        )
        for e in response.data.switches
    )
    return [*old, *response.topo_info.switches, *response.topo_info.blocks]


def _node_names(entry: TopologySwitch | TopologyBlock) -> list[str]:
    """Return the nodes under a topology switch or block, or [] if its hostlist is invalid."""
    try:
        return expand(entry.nodes or "")
    except HostlistError:
        return []


def _block_line(block: TopologyBlock) -> str:
    """Format a block's line of `scontrol show topology`."""
    line = f"{'AggregatedBlock' if block.aggregated else 'BlockName'}={block.name} BlockIndex={block.block_index}"
    return line + (f" Nodes={block.nodes}" if block.nodes else "") + (f" BlockSize={block.size}" if block.size else "")


def _switch_line(switch: TopologySwitch) -> str:
    """Format a switch's line of `scontrol show topology`."""
    line = f"SwitchName={switch.name} Level={switch.level} LinkSpeed={switch.link_speed}"
    line += f" Nodes={switch.nodes}" if switch.nodes else ""
    return line + (f" Switches={switch.switches}" if switch.switches else "")
