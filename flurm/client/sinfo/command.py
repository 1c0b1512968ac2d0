"""sinfo: partitions and the state of their nodes."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence

from flurm.client import clusters
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.layout import Column, every_field, long_format, render, short_format
from flurm.client.nodes import load_nodes
from flurm.client.options import flag, parse, takes
from flurm.client.sinfo.alike import nodes_alike, parts_alike
from flurm.client.sinfo.chosen import Request, understood
from flurm.client.sinfo.fields import LETTERS, WORDS
from flurm.client.sinfo.groups import group_nodes, sort_groups
from flurm.client.texts import clock
from protocol.constants import MessageType, ShowFlag
from protocol.messages import (
    NodeInfo,
    PartitionInfo,
    PartitionInfoRequest,
    PartitionInfoResponse,
)

__all__ = ["OPTIONS", "lines", "run", "understand"]

OPTIONS = (
    flag("all", "a"),
    flag("dead", "d"),
    flag("exact", "e"),
    flag("federation", ""),
    takes("format", "o"),
    takes("Format", "O", "Format"),
    flag("help", ""),
    flag("hide", ""),
    takes("iterate", "i"),
    flag("json", ""),
    flag("list_reasons", "R"),
    flag("local", ""),
    flag("long", "l"),
    takes("clusters", "M", "clusters", "cluster"),
    takes("nodes", "n"),
    flag("noconvert", ""),
    flag("Node", "N", "Node"),
    flag("noheader", "h"),
    takes("partition", "p"),
    flag("reservation", "T"),
    flag("responding", "r"),
    takes("sort", "S"),
    takes("states", "t"),
    flag("summarize", "s"),
    flag("usage", ""),
    flag("verbose", "v"),
    flag("version", "V"),
    flag("yaml", ""),
)
_ENVIRONMENT = {
    "SINFO_ALL": "all",
    "SINFO_FORMAT": "format",
    "SINFO_FORMAT2": "Format",
    "SINFO_PARTITION": "partition",
    "SINFO_SORT": "sort",
}
_FORMATS = {
    "short": "%9P %.5a %.10l %.6D %.6t %N",
    "long": "%9P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
    "summary": "%9P %.5a %.10l %.16F %N",
    "node": "%N|%.6D %.9P %6t",
    "node_long": "%N|%.6D %.9P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E",
    "reasons": "%20E %9u %19H %N",
    "reasons_long": "%20E %12U %19H %6t %N",
}
_OWN_FORMAT = ("Node", "list_reasons", "summarize", "Format")
"""Options beside which SINFO_FORMAT doesn't count."""
_COMPLAINT = "Invalid node format specification"


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print what was asked for and return the exit status."""
    request = understand(argv)
    clusters.check("sinfo", request.options.get("clusters"), controller)
    while True:
        _show(request, controller())
        period_s = request.options.get("iterate")
        if period_s is None:
            return 0
        print(flush=True)
        time.sleep(int(period_s))


def understand(argv: list[str]) -> Request:
    """Read the command line and the environment. Raises UsageError or CommandError."""
    given, operands = parse("sinfo", OPTIONS, argv)
    if operands:
        raise CommandError(f"sinfo: error: Unrecognized option: {operands[0]}")
    if (period := dict(given).get("iterate")) is not None and not (period.isdecimal() and int(period)):
        raise CommandError(f"sinfo: error: Error: invalid entry for --iterate={period}")
    options = {dest: os.environ[name] for name, dest in _ENVIRONMENT.items() if name in os.environ}
    if any(name in dict(given) for name in _OWN_FORMAT):
        options.pop("format", None)
    if "long" in dict(given) or "format" in options | dict(given):
        options.pop("Format", None)
    return understood(options | dict(given))


def _show(request: Request, controller: Controller) -> None:
    if request.has("reservation"):
        from flurm.client.scontrol.reservations import listing

        listing(controller, header=not request.has("noheader"))
        return
    flags = int(ShowFlag.ALL) if request.has("all") else 0
    parts, nodes = _load(controller, flags)
    if request.has("json") or request.has("yaml"):
        from flurm.client.json_out import nodes_document, print_document

        print_document(nodes_document(nodes, parts), as_yaml=request.has("yaml"))
        return
    if request.has("long") and not request.has("noheader"):
        print(clock(time.time()))
    for line in lines(request, parts, nodes):
        print(line)


def _load(controller: Controller, flags: int) -> tuple[list[PartitionInfo], list[NodeInfo]]:
    try:
        parts = controller.fetch(
            PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest(show_flags=flags)
        ).partition_array
    except Refused as error:
        raise CommandError(f"slurm_load_partitions: {error}") from error
    try:
        return parts, load_nodes(controller, flags | ShowFlag.ALL)
    except Refused as error:
        raise CommandError(f"slurm_load_node: {error}") from error


def lines(request: Request, parts: Sequence[PartitionInfo], nodes: Sequence[NodeInfo]) -> list[str]:
    """What is printed below the date line."""
    wanted = [part for part in parts if request.partitions is None or part.name in request.partitions]
    kind = _kind(request)
    columns = _columns(request, kind, nodes)
    by_node = request.has("Node")
    alike = nodes_alike(columns, by_node=by_node, exact=request.has("exact"))
    groups = group_nodes(wanted, nodes, request.shows, alike, parts_alike(columns, by_node=by_node))
    if by_node or request.has("list_reasons"):
        groups = [group for group in groups if group.nodes]
    order = request.options.get("sort")
    ordered = sort_groups(groups, order if order is not None else "N" if by_node else "#P,-t")
    return list(render(columns, ordered, None, header=not request.has("noheader")))


def _kind(request: Request) -> str:
    long = "_long" if request.has("long") else ""
    if request.has("summarize"):
        return "summary"
    if request.has("Node"):
        return "node" + long
    if request.has("list_reasons"):
        return "reasons" + long
    return "long" if long else "short"


def _columns(request: Request, kind: str, nodes: Sequence[NodeInfo]) -> list[Column]:
    if (words := request.options.get("Format")) is not None:
        if words.lower() == "all":
            return every_field(LETTERS, "|")
        return long_format(words, WORDS, "sinfo: error: Invalid job format specification")
    text = request.options.get("format")
    if text is None:
        widest = max([len(node.name or "") for node in nodes] + [9])
        text = _FORMATS[kind].replace("%N|", f"%{widest}N ")
    return short_format(text, LETTERS, _COMPLAINT)
