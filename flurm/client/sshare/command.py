"""sshare: show shares and usage across the account hierarchy."""

from collections.abc import Callable, Iterable
from functools import partial

from flurm.client import cluster_selection, formatting, help_lists
from flurm.client.accounting import table
from flurm.client.accounting.connection import split_commas
from flurm.client.accounting.table import Column
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import JSON_YAML_OPTIONS, UsageError, flag, parse, with_arg
from flurm.client.users import current_uid
from flurm.core.records.registry import SHARES_USE_PARENT
from flurm.slurm.name_service import uid_of
from protocol.constants import INFINITE64, NO_VAL, MessageType
from protocol.messages.stats import SharesRequest, SharesResponse

OPTIONS = (
    *table.LAYOUT_OPTIONS,
    flag("noheader", "h"),  # No longer documented, but Slurm accepts it and exporters use it.
    *JSON_YAML_OPTIONS,
    flag("all", "a"),
    flag("Users", "U"),
    flag("long", "l"),
    flag("partition", "m"),
    flag("helpformat", "e"),
    flag("verbose", "v"),
    with_arg("users", "u"),
    with_arg("accounts", "A"),
    with_arg("format", "o"),
    with_arg("clusters", "M", "clusters", "cluster"),
)
_DEFAULT_FORMAT = "rawshares,normshares,rawusage,effectvusage,fairshare"
_LONG_FORMAT = "rawshares,normshares,rawusage,normusage,effectvusage,fairshare,levelfs,grptresmins,tresrunmins"


def _format_fraction(value: float) -> str:
    """Format a share or usage fraction with six decimals, or return "" if it is unset."""
    return "" if NO_VAL <= value < float("inf") else table.format_float(value)


COLUMNS = (
    Column("User", 10, lambda row: row.name if row.user else None),
    Column("Partition", 12, lambda row: row.partition),
    Column("Cluster", 10, lambda row: row.cluster),
    Column("RawShares", 10, lambda row: {NO_VAL: "", SHARES_USE_PARENT: "parent"}.get(row.shares_raw, row.shares_raw)),
    Column("NormShares", 11, lambda row: _format_fraction(row.shares_norm)),
    Column("RawUsage", 11, lambda row: row.usage_raw),
    Column("NormUsage", 11, lambda row: _format_fraction(row.usage_norm)),
    Column("EffectvUsage", 13, lambda row: _format_fraction(row.usage_efctv)),
    Column("FairShare", 10, lambda row: _format_fraction(row.fs_factor) if row.user or row.fs_factor else None),
    Column("LevelFS", 10, lambda row: None if row.shares_raw == SHARES_USE_PARENT else _format_fraction(row.level_fs)),
    Column("ID", 6, lambda row: row.assoc_id),
)


def _build_columns(response: SharesResponse) -> list[Column]:
    """Return all of sshare's columns, using the response for account indentation and TRES names."""
    depths: dict[str | None, int] = {}
    for row in response.assoc_shares_list or ():
        if not row.user:
            depths[row.name] = depths.get(row.parent, 0) + 1

    def format_tres(amounts: Iterable[int]) -> str:
        """Format one amount per TRES as `name=amount` pairs, omitting unlimited ones."""
        return ",".join(f"{name}={n}" for name, n in zip(response.tres_names, amounts, strict=False) if n != INFINITE64)

    return [
        Column("Account", -20, lambda row: " " * depths.get(row.parent, 0) + (row.parent if row.user else row.name)),
        *COLUMNS,
        Column("GrpTRESMins", 30, lambda row: format_tres(row.tres_grp_mins)),
        Column(
            "GrpTRESRaw", 30, lambda row: format_tres(int(float(seconds or 0)) // 60 for seconds in row.usage_tres_raw)
        ),
        Column("TRESRunMins", 30, lambda row: format_tres(seconds // 60 for seconds in row.tres_run_secs)),
    ]


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sshare: print the shares and usage of accounts and users, and return the exit status."""
    parsed, operands = parse("sshare", OPTIONS, argv)
    if operands:
        raise UsageError(
            f"sshare: error: Unknown arguments: {' '.join(operands)}; use -u to select users and -A to select accounts"
        )
    options = table.collect_options(parsed, "users", "accounts", "format")
    if help_lists.print_if_requested([table.help_format_list(_build_columns(SharesResponse()), 17)], options):
        return 0
    if "accounts" in options and not split_commas(options["accounts"]):
        raise CommandError("sshare: error: --accounts requires at least one account name")
    if clients := cluster_selection.requested_clusters("sshare", options, controller):
        return cluster_selection.show_each_cluster(
            clients, partial(_show, options), header=not options.keys() & {"json", "yaml"}
        )
    return _show(options, controller())


def _is_uid(text: str) -> bool:
    """Return whether `text` is a number that stands for that uid, rather than a user's name."""
    return text.isdecimal() and len(text) < 10 and uid_of(text) == int(text)


def _show(options: dict[str, str | None], controller: ControllerClient) -> int:
    """Fetch one cluster's shares, print them as a table, JSON or YAML, and return the exit status."""
    requested = [
        formatting.user_name(int(user)) if _is_uid(user) else user for user in split_commas(options.get("users"))
    ]
    users = requested or (None if "all" in options else [formatting.user_name(current_uid())])
    if options.keys() & {"json", "yaml"}:
        from flurm.client.structured_output import StructuredPrinter

        query = {"users": users, "accounts": options.get("accounts")}
        return StructuredPrinter("sshare", options, controller).print_resource("shares", query)
    share_fields = _LONG_FORMAT if "long" in options else _DEFAULT_FORMAT
    partition_field = "partition," if "partition" in options else ""
    default_format = f"account,user,{partition_field}{share_fields}"
    try:
        request = SharesRequest(split_commas(options.get("accounts")) or None, users)
        response = controller.fetch(SharesResponse, MessageType.REQUEST_SHARE_INFO, request)
        response.assoc_shares_list = [
            row for row in response.assoc_shares_list or () if row.user or "Users" not in options
        ]
        columns = table.select_columns(options.get("format") or default_format, _build_columns(response))
    except (RpcError, ValueError) as error:
        raise CommandError(f"sshare: error: {error}") from error
    table.print_table(columns, response.assoc_shares_list, options)
    return 0
