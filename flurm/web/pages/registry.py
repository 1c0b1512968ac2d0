"""Queries for accounts, associations and QOS. They are sacctmgr's, made as the logged-in user."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import fields
from flurm.config.accounting import accounting_addresses, accounting_backend
from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import connect_to_accounting
from flurm.net.rpc import UnreachableError
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.request import PageError, PageRequest
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AccountFlag, AssocCondFlag
from protocol.errno import Errno
from protocol.errors import EncodeError


def _without_aliases(specs: tuple[fields.FieldSpec, ...]) -> tuple[fields.FieldSpec, ...]:
    """Keep the first keyword of each record field, such as GrpTRES but not GrpCPUs."""
    first = {spec.field: spec for spec in reversed(specs)}
    return tuple(spec for spec in specs if first[spec.field] is spec)


ASSOCIATION_LIMITS = tuple(spec for spec in _without_aliases(fields.ASSOCIATION_FIELDS) if spec.kind is not fields.TEXT)
QOS_SETTINGS = tuple(
    # sacctmgr lists GraceTime as a duration, but accepts only seconds.
    spec._replace(kind=fields.COUNT) if spec.keyword == "GraceTime" else spec
    for spec in _without_aliases(fields.QOS_FIELDS)
)


@contextmanager
def connect_as(user: HttpUser) -> Iterator[AccountingClient]:
    """Yield the user's connection to the accounting server. Closing it discards uncommitted changes.

    Raises UnreachableError or PersistentRpcError, or PageError if accounting is disabled.
    """
    config = user.system.env.config
    if accounting_backend(config) == "nobody":
        raise PageError(404, "Accounting is disabled on this cluster")
    name, addresses = ascii_lower(config.cluster_name), accounting_addresses(config)
    with connect_to_accounting(addresses, name, user.signer, silence_s=config.tcp_timeout) as connection:
        yield AccountingClient(connection, name)


async def gather_listing(page: PageRequest, fetch: Callable[[AccountingClient], dict[str, Any]]) -> None:
    """Store the result of `fetch` in `page.gathered`, once and only for a logged-in user. Raises PageError."""
    if (user := page.user) is None or page.gathered:
        return

    def connect_and_fetch() -> dict[str, Any]:
        with connect_as(user) as client:
            return fetch(client)

    try:
        page.gathered = await user.run_in_thread(connect_and_fetch)
    except UnreachableError:
        raise PageError(503, "Accounting storage is not responding", "Try again when it has recovered.") from None
    except EncodeError as error:
        raise PageError(400, "Invalid name", str(error)) from None


def fetch_associations(client: AccountingClient, *, inherits: bool = False, **filters: Any) -> list[Any]:
    """Fetch this cluster's matching associations, with only their own limits unless `inherits` is set."""
    cond = wire.DbAssocCond(cluster_list=[client.cluster], **filters)
    if not inherits:
        cond.without_parent_limits, cond.with_raw_qos, cond.flags = 1, 1, AssocCondFlag.WOPL | AssocCondFlag.RAW_QOS
    return client.fetch_items(Dbd.DBD_GET_ASSOCS, cond)


def fetch_account(client: AccountingClient, name: str) -> wire.DbAccount | None:
    """Fetch an account with its coordinators, or None if it does not exist or PrivateData hides it."""
    cond = wire.DbAccountCond(wire.DbAssocCond([name]), with_coords=1, flags=AccountFlag.WCOORD)
    try:
        return next(iter(client.fetch_items(Dbd.DBD_GET_ACCOUNTS, cond)), None)
    except PersistentRpcError as error:
        if error.code != Errno.ESLURM_ACCESS_DENIED:
            raise
        return None


def format_settings(specs: Iterable[fields.FieldSpec], record: object, client: AccountingClient) -> dict[str, str]:
    """Return the record's fields that are set, by keyword and in the syntax that sacctmgr accepts."""
    values = ((spec, getattr(record, spec.response_field or spec.field)) for spec in specs)
    texts = {
        spec.keyword: f"{value:.10g}" if spec.kind is fields.FACTOR else spec.kind.format(value, client)
        for spec, value in values
        if value not in (NO_VAL, INFINITE)
    }
    return {keyword: str(text) for keyword, text in texts.items() if text not in (None, "")}
