"""sinfo: partitions and the state of their nodes."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from flurm.client import clusters, federation, name_lists
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.layout import Column, complain_to_stderr, every_field, long_format, render, short_format, version_for
from flurm.client.name_lists import NameList
from flurm.client.nodes import load_nodes
from flurm.client.options import flag, parse, shows_all, takes
from flurm.client.preemption import give_clusters_mode
from flurm.client.sinfo.alike import nodes_alike, parts_alike
from flurm.client.sinfo.chosen import STATE_WORDS, Request, understood
from flurm.client.sinfo.fields import LETTERS, WORDS
from flurm.client.sinfo.groups import Group, group_nodes, sort_groups
from flurm.client.texts import clock
from protocol.constants import MessageType, ShowFlag
from protocol.messages import (
    NodeInfo,
    PartitionInfo,
    PartitionInfoRequest,
    PartitionInfoResponse,
)

__all__ = ["OPTIONS", "lines", "run", "understand"]

_NAME_LISTS = (
    NameList("helpformat", [f"%{letter}" for letter in LETTERS], 8, 5),
    NameList("helpFormat", sorted(WORDS), 4, 19),
    NameList("helpstate", STATE_WORDS),
)
OPTIONS = (
    flag("all", "a"),
    flag("dead", "d"),
    flag("exact", "e"),
    flag("federation", ""),
    takes("format", "o"),
    takes("Format", "O", "Format"),
    flag("future", "F"),
    flag("help", ""),
    *name_lists.options_for(_NAME_LISTS),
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
    "SINFO_FUTURE": "future",
    "SINFO_PARTITION": "partition",
    "SINFO_SORT": "sort",
}
_FORMATS = {
    "short": "%9P %.5a %.10l %.6D %.6t %N",
    "long": "%9P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
    "summary": "%9P %.5a %.10l %.16F %N",
    "node": "%9N %.6D %.9P %6t",
    "node_long": "%9N %.6D %.9P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E",
    "reasons": "%20E %9u %19H %N",
    "reasons_long": "%20E %12U %19H %6t %N",
}
_NEVER_CUT = (LETTERS["P"], LETTERS["N"])
"""In these formats: the columns grow with the names that are shown."""
_OWN_FORMAT = ("Node", "list_reasons", "summarize", "Format")
"""Options beside which SINFO_FORMAT doesn't count."""
Loaded = tuple[Sequence[PartitionInfo], Sequence[NodeInfo]]
_COMPLAINT = "Invalid node format specification"


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print what was asked for and return the exit status."""
    request = understand(argv)
    if name_lists.told(_NAME_LISTS, request.options):
        return 0
    while True:
        if named := clusters.named("sinfo", request.options, controller):
            header = not any(map(request.has, ("noheader", "json", "yaml")))
            status = clusters.in_turn(named, partial(_show, request, is_named=True), header=header)
        else:
            _show(request, controller())
            status = 0
        period_s = request.options.get("iterate")
        if period_s is None:
            return status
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
    if shows_all(dict(given), given):
        options.pop("partition", None)
    in_force = options | dict(given)
    if not shows_all(in_force, given):
        in_force.pop("all", None)
    return understood(in_force)


def _show(request: Request, controller: Controller, *, is_named: bool = False) -> None:
    if request.has("reservation"):
        from flurm.client.scontrol.reservations import listing

        listing(controller, header=not request.has("noheader"))
        return
    flags = int(ShowFlag.ALL) if request.has("all") or request.has("partition") else 0
    if request.has("future"):
        flags |= ShowFlag.FUTURE
    if any(map(request.has, ("Format", "json", "yaml"))):  # these may show GresUsed
        flags |= ShowFlag.DETAIL
    is_wide = clusters.wants_federation("sinfo", request.options, controller)
    members = clusters.with_siblings(controller) if is_wide else []
    columns = _columns(request, "", lambda _: None)
    has_modes = any(each.field and each.field.header == "PREEMPT_MODE" for each in columns)
    for each in members or [controller]:
        each.prefer(version_for(columns))
    try:
        answers = federation.from_all(members or [controller], lambda each: _load(each, flags, has_modes=has_modes))
    except Refused as error:
        raise CommandError(f"slurm_load_partitions: {error}") from error
    if request.has("json") or request.has("yaml"):
        from flurm.client.json_out import nodes_document, print_document

        parts, nodes = answers[0][1]
        print_document(nodes_document(nodes, parts), as_yaml=request.has("yaml"))
        return
    if request.has("long") and not request.has("noheader"):
        print(clock(time.time()))
    by_cluster = {each.cluster if members or is_named else None: answer for each, answer in answers}
    for line in _lines(request, by_cluster, is_federation=bool(members)):
        print(line)


def _load(controller: Controller, flags: int, *, has_modes: bool) -> Loaded:
    asked = PartitionInfoRequest(show_flags=flags)
    parts = controller.fetch(PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, asked).partition_array
    if has_modes:
        give_clusters_mode(parts, controller)
    try:
        return parts, load_nodes(controller, flags | ShowFlag.ALL)
    except Refused as error:
        raise CommandError(f"slurm_load_node: {error}") from error


def lines(request: Request, parts: Sequence[PartitionInfo], nodes: Sequence[NodeInfo]) -> list[str]:
    """What is printed below the date line."""
    return _lines(request, {None: (parts, nodes)})


def _lines(request: Request, by_cluster: Mapping[str | None, Loaded], *, is_federation: bool = False) -> list[str]:
    """Nodes of different clusters share no line."""
    kind = _kind(request)
    usual = _FORMATS[kind].replace("%9P ", "%9P %8V ") if is_federation and kind != "summary" else _FORMATS[kind]
    columns = _columns(request, usual)
    by_node = request.has("Node")
    alike = nodes_alike(columns, by_node=by_node, exact=request.has("exact"))
    groups = []
    for name, (parts, nodes) in by_cluster.items():
        wanted = [part for part in parts if request.partitions is None or part.name in request.partitions]
        its = group_nodes(wanted, nodes, request.shows, alike, parts_alike(columns, by_node=by_node))
        groups += [replace(group, cluster=name) for group in its]
    names_partitions = any(each.field and each.field.header == "PARTITION" for each in columns)
    if by_node or request.has("list_reasons") or not names_partitions:
        groups = [group for group in groups if group.nodes]
    order = request.options.get("sort")
    ordered = sort_groups(groups, order if order is not None else "N" if by_node else "#P,-t")
    if not (request.has("format") or request.has("Format")):
        columns = [_widened(each, ordered) for each in columns]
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


def _columns(request: Request, usual: str, complain: Callable[[str], None] = complain_to_stderr) -> list[Column]:
    if (words := request.options.get("Format")) is not None:
        if words.lower() == "all":
            return every_field(LETTERS, "|")
        return long_format(words, WORDS, "sinfo: error: Invalid job format specification", complain)
    text = request.options.get("format")
    return short_format(usual if text is None else text, LETTERS, _COMPLAINT, complain)


def _widened(column: Column, groups: Sequence[Group]) -> Column:
    if not column.width or column.field is None or column.field not in _NEVER_CUT:
        return column
    return column._replace(width=max([column.width, *(len(column.field.text(each, None) or "") for each in groups)]))
