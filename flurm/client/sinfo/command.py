"""sinfo: list partitions and the state of their nodes."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from flurm.client import cluster_selection, federation, help_lists
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.format_strings import (
    Column,
    all_columns,
    parse_long_format,
    parse_short_format,
    print_to_stderr,
    render,
    required_version,
)
from flurm.client.formatting import format_ctime
from flurm.client.help_lists import HelpList
from flurm.client.nodes import load_nodes
from flurm.client.options import flag, optional_arg, parse, shows_all, with_arg
from flurm.client.preempt_mode import inherit_preempt_mode
from flurm.client.sinfo.fields import FIELDS_BY_LETTER, FIELDS_BY_NAME
from flurm.client.sinfo.filters import STATE_NAMES, SinfoRequest, build_request
from flurm.client.sinfo.group_keys import node_group_key, partition_group_key
from flurm.client.sinfo.groups import NodeGroup, group_nodes, sort_groups
from protocol.constants import MessageType, ShowFlag
from protocol.messages.nodes import NodeInfo
from protocol.messages.partitions import PartitionInfo, PartitionInfoRequest, PartitionInfoResponse

_HELP_LISTS = (
    HelpList("helpformat", [f"%{letter}" for letter in FIELDS_BY_LETTER], 8, 5),
    HelpList("helpFormat", sorted(FIELDS_BY_NAME), 4, 19),
    HelpList("helpstate", STATE_NAMES),
)
OPTIONS = (
    flag("all", "a"),
    flag("dead", "d"),
    flag("exact", "e"),
    flag("federation", ""),
    with_arg("format", "o"),
    with_arg("Format", "O", "Format"),
    flag("future", "F"),
    flag("help", ""),
    *help_lists.help_list_options(_HELP_LISTS),
    flag("hide", ""),
    with_arg("iterate", "i"),
    optional_arg("json"),
    flag("list_reasons", "R"),
    flag("local", ""),
    flag("long", "l"),
    with_arg("clusters", "M", "clusters", "cluster"),
    with_arg("nodes", "n"),
    flag("noconvert", ""),
    flag("Node", "N", "Node"),
    flag("noheader", "h"),
    with_arg("partition", "p"),
    flag("reservation", "T"),
    flag("responding", "r"),
    with_arg("sort", "S"),
    with_arg("states", "t"),
    flag("summarize", "s"),
    flag("usage", ""),
    flag("verbose", "v"),
    flag("version", "V"),
    optional_arg("yaml"),
)
_OPTION_BY_ENV_VAR = {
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
_AUTO_WIDTH_FIELDS = (FIELDS_BY_LETTER["P"], FIELDS_BY_LETTER["N"])
"""In the built-in formats, these columns widen to fit their values."""
_FORMAT_OVERRIDES = ("Node", "list_reasons", "summarize", "Format")
"""Options that override SINFO_FORMAT."""
PartitionsAndNodes = tuple[Sequence[PartitionInfo], Sequence[NodeInfo]]
_FORMAT_ERROR_PREFIX = "Invalid node format specification"


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sinfo and return the exit status."""
    request = parse_request(argv)
    if help_lists.print_if_requested(_HELP_LISTS, request.options):
        return 0
    return cluster_selection.show_listing("sinfo", request.options, controller, partial(_show, request))


def parse_request(argv: list[str]) -> SinfoRequest:
    """Parse sinfo's command line and SINFO_* variables. Raises UsageError or CommandError."""
    parsed, operands = parse("sinfo", OPTIONS, argv)
    if operands:
        raise CommandError(f"sinfo: error: Unrecognized option: {operands[0]}")
    if (period := dict(parsed).get("iterate")) is not None and not (period.isdecimal() and int(period)):
        raise CommandError(f"sinfo: error: Error: invalid entry for --iterate={period}")
    options = {dest: os.environ[name] for name, dest in _OPTION_BY_ENV_VAR.items() if name in os.environ}
    if any(name in dict(parsed) for name in _FORMAT_OVERRIDES):
        options.pop("format", None)
    if "long" in dict(parsed) or "format" in options | dict(parsed):
        options.pop("Format", None)
    if shows_all(dict(parsed), parsed):
        options.pop("partition", None)
    effective = options | dict(parsed)
    if not shows_all(effective, parsed):
        effective.pop("all", None)
    return build_request(effective)


def _show(request: SinfoRequest, controller: ControllerClient, *, is_named: bool = False) -> None:
    """Query one cluster or its federation and print sinfo's listing.

    `is_named` means that -M selected the cluster.
    """
    if request.has("reservation"):
        from flurm.client.scontrol.reservations import print_reservation_table

        print_reservation_table(controller, header=not request.has("noheader"))
        return
    printer = None
    if request.options.get("json") or request.options.get("yaml"):
        from flurm.client.structured_output import StructuredPrinter

        printer = StructuredPrinter("sinfo", request.options, controller)
    flags = _show_flags(request)
    is_federated = cluster_selection.wants_federation("sinfo", request.options, controller)
    members = cluster_selection.federation_members(controller) if is_federated else []
    columns = _parse_columns(request, "", lambda _: None)
    needs_preempt_mode = any(item.field and item.field.header == "PREEMPT_MODE" for item in columns)
    for item in members or [controller]:
        item.prefer_version(printer.release if printer else required_version(columns))
    try:
        results = federation.query_members(
            members or [controller],
            lambda item: _load_partitions_and_nodes(item, flags, needs_preempt_mode=needs_preempt_mode),
        )
    except RpcError as error:
        raise CommandError(f"slurm_load_partitions: {error}") from error
    by_cluster = {item.cluster if members or is_named else None: result for item, result in results}
    if printer:
        printer.print_node_groups(_arrange(request, by_cluster, is_federation=bool(members))[1])
        return
    if request.has("json") or request.has("yaml"):
        from flurm.client.legacy_json import print_nodes

        partitions, nodes = results[0][1]
        print_nodes(nodes, partitions, as_yaml=request.has("yaml"))
        return
    if request.has("long") and not request.has("noheader"):
        print(format_ctime(time.time()))
    for line in render_clusters(request, by_cluster, is_federation=bool(members)):
        print(line)


def _show_flags(request: SinfoRequest) -> int:
    """Return the `ShowFlag` bits for the partition and node queries."""
    flags = int(ShowFlag.ALL) if request.has("all") or request.has("partition") else 0
    if request.has("future"):
        flags |= ShowFlag.FUTURE
    if any(map(request.has, ("Format", "json", "yaml"))):  # These may show GresUsed.
        flags |= ShowFlag.DETAIL
    return flags


def _load_partitions_and_nodes(
    controller: ControllerClient, flags: int, *, needs_preempt_mode: bool
) -> PartitionsAndNodes:
    """Fetch a cluster's (partitions, nodes) with the given `ShowFlag` bits.

    With `needs_preempt_mode`, partitions without a PreemptMode get the cluster's. Raises RpcError or CommandError.
    """
    query = PartitionInfoRequest(show_flags=flags)
    partitions = controller.fetch(PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, query).partition_array
    if needs_preempt_mode:
        inherit_preempt_mode(partitions, controller)
    try:
        return partitions, load_nodes(controller, flags | ShowFlag.ALL)
    except RpcError as error:
        raise CommandError(f"slurm_load_node: {error}") from error


def render_clusters(
    request: SinfoRequest, by_cluster: Mapping[str | None, PartitionsAndNodes], *, is_federation: bool = False
) -> list[str]:
    """Return the output lines for several clusters, whose nodes never share a line."""
    columns, ordered = _arrange(request, by_cluster, is_federation=is_federation)
    if not (request.has("format") or request.has("Format")):
        columns = [_widen_to_fit(column, ordered) for column in columns]
    return list(render(columns, ordered, None, header=not request.has("noheader")))


def _arrange(
    request: SinfoRequest, by_cluster: Mapping[str | None, PartitionsAndNodes], *, is_federation: bool
) -> tuple[list[Column], list[NodeGroup]]:
    """Return the columns, and the nodes of each line in order."""
    kind = _default_format_name(request)
    default_format = (
        _FORMATS[kind].replace("%9P ", "%9P %8V ") if is_federation and kind != "summary" else _FORMATS[kind]
    )
    columns = _parse_columns(request, default_format)
    by_node = request.has("Node")
    node_key = node_group_key(columns, by_node=by_node, exact=request.has("exact"))
    groups = []
    for name, (partitions, nodes) in by_cluster.items():
        selected = [part for part in partitions if request.partitions is None or part.name in request.partitions]
        cluster_groups = group_nodes(
            selected, nodes, request.matches, node_key, partition_group_key(columns, by_node=by_node)
        )
        groups += [replace(group, cluster=name) for group in cluster_groups]
    shows_partition = any(column.field and column.field.header == "PARTITION" for column in columns)
    if by_node or request.has("list_reasons") or not shows_partition:
        groups = [group for group in groups if group.nodes]
    order = request.options.get("sort")
    return columns, sort_groups(groups, order if order is not None else "N" if by_node else "#P,-t")


def _default_format_name(request: SinfoRequest) -> str:
    """Return the name of the built-in sinfo format that -s, -N, -R and -l select."""
    long = "_long" if request.has("long") else ""
    if request.has("summarize"):
        return "summary"
    if request.has("Node"):
        return "node" + long
    if request.has("list_reasons"):
        return "reasons" + long
    return "long" if long else "short"


def _parse_columns(
    request: SinfoRequest, default_format: str, on_error: Callable[[str], None] = print_to_stderr
) -> list[Column]:
    """Return sinfo's columns from `-O`, or else from `-o`, or else from `default_format`.

    Unknown fields are reported to `on_error`.
    """
    if (long_spec := request.options.get("Format")) is not None:
        if long_spec.lower() == "all":
            return all_columns(FIELDS_BY_LETTER, "|")
        return parse_long_format(long_spec, FIELDS_BY_NAME, "sinfo: error: Invalid job format specification", on_error)
    text = request.options.get("format")
    return parse_short_format(
        default_format if text is None else text, FIELDS_BY_LETTER, _FORMAT_ERROR_PREFIX, on_error
    )


def _widen_to_fit(column: Column, groups: Sequence[NodeGroup]) -> Column:
    """Widen sinfo's fixed-width PARTITION or NODELIST column to its longest value.

    Other columns are returned unchanged.
    """
    if not column.width or column.field is None or column.field not in _AUTO_WIDTH_FIELDS:
        return column
    return column._replace(width=max([column.width, *(len(column.field.text(group, None) or "") for group in groups)]))
