"""sshare: shares and usage along the tree of accounts."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

from flurm.client import clusters, texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import parts
from flurm.client.accounting.table import Column
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.options import DOCUMENTS, flag, parse, takes
from flurm.core.records.registry import AS_PARENT
from protocol.constants import NO_VAL, MessageType
from protocol.messages import SharesRequest, SharesResponse

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS,
    *DOCUMENTS,
    flag("all", "a"),
    flag("Users", "U"),
    takes("users", "u"),
    takes("accounts", "A"),
    takes("format", "o"),
    takes("clusters", "M", "clusters", "cluster"),
)
_USUAL = "account,user,rawshares,normshares,rawusage,effectvusage,fairshare"


def _fraction(value: float) -> str:
    return "" if NO_VAL <= value < float("inf") else f"{value:f}"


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
    Column("LevelFS", 10, lambda row: _fraction(row.level_fs)),
)


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print the accounts, and the user's own places in them."""
    options = dict(parse("sshare", OPTIONS, argv)[0])
    if named := clusters.named("sshare", options, controller):
        return clusters.in_turn(named, partial(_show, options), header=not options.keys() & {"json", "yaml"})
    return _show(options, controller())


def _show(options: dict[str, str | None], controller: Controller) -> int:
    users = None if "all" in options else parts(options.get("users")) or [texts.user_name(os.getuid())]
    if options.keys() & {"json", "yaml"}:
        from flurm.client.documents import Printer

        whose = {"users": users, "accounts": options.get("accounts")}
        return Printer("sshare", options, controller).answer("shares", whose)
    depths: dict[str | None, int] = {}
    account = Column("Account", -20, lambda r: " " * depths.get(r.parent, 0) + (r.parent if r.user else r.name))
    try:
        columns = table.chosen(options.get("format") or _USUAL, (account, *COLUMNS))
        request = SharesRequest(parts(options.get("accounts")) or None, users)
        rows = controller.fetch(SharesResponse, MessageType.REQUEST_SHARE_INFO, request).assoc_shares_list or []
    except (Refused, ValueError) as error:
        raise CommandError(f"sshare: error: {error}") from error
    rows = [row for row in rows if row.user or "Users" not in options]
    for row in rows:
        if not row.user:
            depths[row.name] = depths.get(row.parent, 0) + 1
    table.show(columns, rows, options)
    return 0
