"""sshare: shares and usage along the tree of accounts."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from functools import partial

from flurm.bridge.users import uid_of
from flurm.client import clusters, name_lists, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import parts
from flurm.client.accounting.table import Column
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.options import DOCUMENTS, UsageError, flag, parse, takes
from flurm.core.records.registry import AS_PARENT
from protocol.constants import INFINITE64, NO_VAL, MessageType
from protocol.messages import SharesRequest, SharesResponse

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS,
    flag("noheader", "h"),  # no longer in Slurm's manual, but still in its sshare and in exporters
    *DOCUMENTS,
    flag("all", "a"),
    flag("Users", "U"),
    flag("long", "l"),
    flag("partition", "m"),
    flag("helpformat", "e"),
    flag("verbose", "v"),
    takes("users", "u"),
    takes("accounts", "A"),
    takes("format", "o"),
    takes("clusters", "M", "clusters", "cluster"),
)
_USUAL = "rawshares,normshares,rawusage,effectvusage,fairshare"
_LONG = "rawshares,normshares,rawusage,normusage,effectvusage,fairshare,levelfs,grptresmins,tresrunmins"


def _fraction(value: float) -> str:
    return "" if NO_VAL <= value < float("inf") else table.fraction(value)


COLUMNS = (
    Column("User", 10, lambda row: row.name if row.user else None),
    Column("Partition", 12, lambda row: row.partition),
    Column("Cluster", 10, lambda row: row.cluster),
    Column("RawShares", 10, lambda row: {NO_VAL: "", AS_PARENT: "parent"}.get(row.shares_raw, row.shares_raw)),
    Column("NormShares", 11, lambda row: _fraction(row.shares_norm)),
    Column("RawUsage", 11, lambda row: row.usage_raw),
    Column("NormUsage", 11, lambda row: _fraction(row.usage_norm)),
    Column("EffectvUsage", 13, lambda row: _fraction(row.usage_efctv)),
    Column("FairShare", 10, lambda row: _fraction(row.fs_factor) if row.user or row.fs_factor else None),
    Column("LevelFS", 10, lambda row: None if row.shares_raw == AS_PARENT else _fraction(row.level_fs)),
    Column("ID", 6, lambda row: row.assoc_id),
)


def _columns(told: SharesResponse) -> list[Column]:
    """With those that depend on the answer: the depths of accounts, and the names of TRES."""
    depths: dict[str | None, int] = {}
    for row in told.assoc_shares_list or ():
        if not row.user:
            depths[row.name] = depths.get(row.parent, 0) + 1

    def by_tres(amounts: Iterable[int]) -> str:
        return ",".join(f"{name}={n}" for name, n in zip(told.tres_names, amounts, strict=False) if n != INFINITE64)

    return [
        Column("Account", -20, lambda row: " " * depths.get(row.parent, 0) + (row.parent if row.user else row.name)),
        *COLUMNS,
        Column("GrpTRESMins", 30, lambda row: by_tres(row.tres_grp_mins)),
        Column("GrpTRESRaw", 30, lambda row: by_tres(int(float(each or 0)) // 60 for each in row.usage_tres_raw)),
        Column("TRESRunMins", 30, lambda row: by_tres(each // 60 for each in row.tres_run_secs)),
    ]


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print the accounts, and the user's own places in them."""
    given, operands = parse("sshare", OPTIONS, argv)
    if operands:
        raise UsageError(
            f"sshare: error: Unknown arguments: {' '.join(operands)}; use -u to select users and -A to select accounts"
        )
    options = table.options_of(given, "users", "accounts", "format")
    if name_lists.told([table.titles(_columns(SharesResponse()), 17)], options):
        return 0
    if "accounts" in options and not parts(options["accounts"]):
        raise CommandError("sshare: error: --accounts requires at least one account name")
    if named := clusters.named("sshare", options, controller):
        return clusters.in_turn(named, partial(_show, options), header=not options.keys() & {"json", "yaml"})
    return _show(options, controller())


def _is_uid(word: str) -> bool:
    return word.isdecimal() and len(word) < 10 and uid_of(word) == int(word)


def _show(options: dict[str, str | None], controller: Controller) -> int:
    named = [texts.user_name(int(each)) if _is_uid(each) else each for each in parts(options.get("users"))]
    users = named or (None if "all" in options else [texts.user_name(os.getuid())])
    if options.keys() & {"json", "yaml"}:
        from flurm.client.documents import Printer

        whose = {"users": users, "accounts": options.get("accounts")}
        return Printer("sshare", options, controller).answer("shares", whose)
    usual = f"account,user,{'partition,' * ('partition' in options)}{_LONG if 'long' in options else _USUAL}"
    try:
        request = SharesRequest(parts(options.get("accounts")) or None, users)
        told = controller.fetch(SharesResponse, MessageType.REQUEST_SHARE_INFO, request)
        told.assoc_shares_list = [row for row in told.assoc_shares_list or () if row.user or "Users" not in options]
        columns = table.chosen(options.get("format") or usual, _columns(told))
    except (Refused, ValueError) as error:
        raise CommandError(f"sshare: error: {error}") from error
    table.show(columns, told.assoc_shares_list, options)
    return 0
