"""The accounts page, which shows the account tree or, with `?account=NAME`, one account and its users."""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.core.records.name_case import ascii_lower
from flurm.web.pages import registry
from flurm.web.pages.queue import PAGE_SIZE
from flurm.web.pages.request import PageError, PageRequest


async def gather(page: PageRequest) -> None:
    """Fetch the associations that sacctmgr shows this user. Raises PageError."""
    await registry.gather_listing(page, lambda client: _fetch_listing(page, client))


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values. `can_manage` and `can_change` only select the buttons to show."""
    name = _account_name(page)
    return page.gathered | {
        "name": name,
        "can_manage": may_manage_account(page, name),
        "can_change": partial(may_change_account, page),
        "per_page": PAGE_SIZE,
    }


def may_manage_account(page: PageRequest, name: str) -> bool:
    """Return whether the user may manage an account's users and subaccounts."""
    cluster = page.context.cluster
    user, cluster_name = cluster.registry.user_by_uid(page.context.uid), ascii_lower(cluster.settings.cluster_name)
    is_coordinator = cluster.registry.is_coordinator(user, cluster_name, ascii_lower(name))
    return page.may_administer and (page.viewer.is_administrator or is_coordinator)


def may_change_account(page: PageRequest, name: str) -> bool:
    """Return whether the user may change or delete an account itself, by managing one above it."""
    registry, cluster_name = page.context.cluster.registry, ascii_lower(page.context.cluster.settings.cluster_name)
    ancestors = list(registry.lineage(registry.association(cluster_name, ascii_lower(name))))[1:]
    return may_manage_account(page, ancestors[0].account if ancestors else "")


def _account_name(page: PageRequest) -> str:
    return ascii_lower(page.query.get("account", ""))


def _fetch_listing(page: PageRequest, client: AccountingClient) -> dict[str, Any]:
    """Fetch one page of (depth, association, limits) rows, and the details of the selected account."""
    name, text = _account_name(page), ascii_lower(page.query.get("q", "").strip())
    if name:
        if not (records := registry.fetch_associations(client, acct_list=[name])):
            raise PageError(404, "Account not found")
    else:  # The empty user name selects the accounts' own associations.
        records = registry.fetch_associations(client, user_list=["", text or ascii_lower(page.require_user().name)])
    rows = list(_in_tree_order([record for record in records if text in (record.user or record.acct)]))
    offset = page.list_offset(len(rows), PAGE_SIZE)
    return {
        "account": registry.fetch_account(client, name) if name else None,
        "rows": [
            (depth, record, registry.format_settings(registry.ASSOCIATION_LIMITS, record, client))
            for depth, record in rows[offset : offset + PAGE_SIZE]
        ],
        "offset": offset,
        "total": len(rows),
    }


def _in_tree_order(records: list[Any]) -> Iterator[tuple[int, Any]]:
    """Yield (depth, association) in pre-order. An association whose parent is not listed is at the top level."""
    accounts, children = {record.acct for record in records if not record.user}, defaultdict(list)
    for record in sorted(records, key=lambda item: (not item.user, item.user or "", item.acct, item.partition or "")):
        parent = record.acct if record.user else record.parent_acct
        children[parent if parent in accounts else None].append(record)
    stack = [(0, record) for record in reversed(children[None])]
    while stack:
        depth, record = stack.pop()
        yield depth, record
        if not record.user:
            stack += ((depth + 1, child) for child in reversed(children.pop(record.acct, [])))
