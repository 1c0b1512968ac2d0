"""Fetches one cluster's part of an accounting daemon's registry through ordinary client requests."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any

from flurm.accounting.registry.scope import Scope
from flurm.bridge.accounting import limits
from flurm.bridge.accounting.name_filters import rows_of_users
from flurm.core.records.bits import bit_indexes
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import (
    ROOT,
    Association,
    ClusterRecord,
    Federation,
    Qos,
    Registry,
    Row,
    SharedResource,
    Tres,
    User,
    WcKey,
)
from flurm.slurm import tres
from flurm.slurm.sanitize import sanitize_record
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag


def fetch_registry_rows(
    call_dbd: Callable[[int, Any], Any],
    cluster: str,
    uids_of: Callable[[list[str]], dict[str, int | None]],
    cached: Registry,
) -> Iterator[Row]:
    """Yield the users, associations, QOS and other entities of `cluster` from the accounting daemon.

    `call_dbd` sends a request and returns the response. `cached` is the previous copy, whose users keep their uids;
    `uids_of` resolves the other users' names.
    """
    call_dbd = partial(_call_and_sanitize, call_dbd)
    # Rows are read before those that they refer to, so that a concurrent addition leaves no dangling reference.
    owned = list(_fetch_users(call_dbd, cluster, uids_of, cached, None))
    yield from _fetch_shared_tables(call_dbd, cluster, cached)
    yield from owned


def fetch_changed_rows(
    call_dbd: Callable[[int, Any], Any],
    cluster: str,
    uids_of: Callable[[list[str]], dict[str, int | None]],
    cached: Registry,
    scope: Scope,
) -> list[Row]:
    """Return the updated and deleted rows that bring the `scope` of `cached` up to date.

    Everything is read if those rows do not fit the rest of `cached`, which has then missed a change.
    """
    if not scope.is_everything and cluster in cached.sites:
        fetched = list(_fetch_scope(partial(_call_and_sanitize, call_dbd), cluster, uids_of, cached, scope))
        rows = diff_rows(Registry().with_rows(_rows_in_scope(cached, scope)), fetched)
        updated = cached.with_rows(rows)
        if all(_reaches_root(updated, row) for row in rows if isinstance(row, Association) and not row.deleted):
            return rows
    return diff_rows(cached, list(fetch_registry_rows(call_dbd, cluster, uids_of, cached)))


def _fetch_scope(
    call_dbd: Callable[[int, Any], Any],
    cluster: str,
    uids_of: Callable[[list[str]], dict[str, int | None]],
    cached: Registry,
    scope: Scope,
) -> Iterator[Row]:
    """Yield the daemon's rows in a partial scope."""
    if scope.users:
        yield from _fetch_users(call_dbd, cluster, uids_of, cached, [*sorted(scope.users)])
    if scope.accounts:
        records = _fetch_associations(call_dbd, cluster, [*sorted(scope.accounts)], [""])
        yield from (_association_row(record, cluster) for record in records if not record.user)
    if scope.has_shared_tables:
        yield from _fetch_shared_tables(call_dbd, cluster, cached)


def _rows_in_scope(cached: Registry, scope: Scope) -> Iterator[Row]:
    """Yield the cached rows in a partial scope."""
    if scope.users:
        yield from (user for name, user in cached.users.items() if name.lower() in scope.users)
        yield from rows_of_users(cached.associations.values(), scope.users)
        yield from rows_of_users(cached.wckeys.values(), scope.users)
    if scope.accounts:
        yield from (row for row in cached.associations.values() if not row.user and row.account in scope.accounts)
    if scope.has_shared_tables:
        for table in (cached.sites, cached.federations, cached.tres, cached.qos, cached.resources):
            yield from table.values()


def _reaches_root(registry: Registry, row: Association) -> bool:
    """Return whether all ancestors of an association exist and form no cycle."""
    lineage = list(islice(registry.lineage(row), len(registry.associations)))
    return lineage[-1].account == ROOT and not any(item.deleted for item in lineage)


def _fetch_associations(
    call_dbd: Callable[[int, Any], Any], cluster: str, accounts: list[str | None] | None, users: list[str | None] | None
) -> Sequence[Any]:
    """Return the matching association records without inherited limits."""
    cond = wire.DbAssocCond(accounts, [cluster], user_list=users, without_parent_limits=1, with_raw_qos=1)
    cond.flags = AssocCondFlag.WOPL | AssocCondFlag.RAW_QOS
    return call_dbd(Dbd.DBD_GET_ASSOCS, cond).items or ()


def _fetch_users(
    call_dbd: Callable[[int, Any], Any],
    cluster: str,
    uids_of: Callable[[list[str]], dict[str, int | None]],
    cached: Registry,
    names: list[str | None] | None,
) -> Iterator[Row]:
    """Yield the named users with their associations and wckeys. None selects all, and account associations too."""
    assocs = _fetch_associations(call_dbd, cluster, None, names)
    keys = call_dbd(Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond([cluster], user_list=names)).items or ()
    cond = wire.DbUserCond(assoc_cond=wire.DbAssocCond(user_list=names), with_coords=1)
    users = call_dbd(Dbd.DBD_GET_USERS, cond).items or ()
    known = filter(None, (cached.users.get(record.name) for record in users))
    uids = {user.name: user.uid for user in known if not user.deleted}
    uids |= uids_of([record.name for record in users if record.name not in uids])
    yield from _user_rows(users, uids, cluster, assocs, keys)
    yield from (_association_row(record, cluster) for record in assocs)
    yield from (WcKey(cluster, record.user, record.name, record.id) for record in keys)


def _fetch_shared_tables(call_dbd: Callable[[int, Any], Any], cluster: str, cached: Registry) -> Iterator[Row]:
    """Yield the cluster, its federation, and the TRES, QOS and resources."""
    yield ClusterRecord(cluster)
    yield from _fetch_federation(call_dbd, cluster, cached)
    for record in call_dbd(Dbd.DBD_GET_TRES, wire.DbTresCond()).items or ():
        yield Tres(tres.format_name(record.type, record.name), record.id)
    yield from _fetch_qos(call_dbd)
    yield from _fetch_resources(call_dbd, cluster)


def _fetch_federation(call_dbd: Callable[[int, Any], Any], cluster: str, cached: Registry) -> Iterator[Row]:
    """Yield the cluster's federation, if it has one, and the federation's members."""
    for record in call_dbd(Dbd.DBD_GET_FEDERATIONS, wire.DbFederationCond([cluster])).items or ():
        yield Federation(record.name, int(record.flags))
        yield from (_federation_member_row(item, record.name, cached) for item in record.cluster_list or ())


def _fetch_qos(call_dbd: Callable[[int, Any], Any]) -> Iterator[Qos]:
    """Yield every QOS of the accounting daemon, which `call_dbd` sends requests to."""
    for record in call_dbd(Dbd.DBD_GET_QOS, wire.DbQosCond()).items or ():
        preempts = tuple(bit_indexes(record.preempt_bitstr.mask)) if record.preempt_bitstr else ()
        yield Qos(
            record.name,
            record.id,
            record.description or "",
            record.flags,
            preempts,
            record.preempt_mode,
            limits.apply_record({}, record),
        )


def _fetch_resources(call_dbd: Callable[[int, Any], Any], cluster: str) -> Iterator[SharedResource]:
    """Yield the cluster's shared resources (remote licenses)."""
    for record in call_dbd(Dbd.DBD_GET_RES, wire.DbResCond(cluster_list=[cluster], with_clusters=1)).items or ():
        allowed = {share.cluster: share.allowed or share.percent_allowed for share in record.clus_res_list or ()}
        consumed = 0 if record.last_consumed == NO_VAL else record.last_consumed
        name = f"{record.name}@{record.server}"
        yield SharedResource(name, record.id, "", "", record.count, consumed, record.flags, allowed, record.last_update)


def _user_rows(
    users: Sequence[Any], uids: dict[str, int | None], cluster: str, assocs: Sequence[Any], keys: Sequence[Any]
) -> Iterator[User]:
    """Convert slurmdbd's user records to stored users, with uids from `uids` by name.

    Their defaults come from the cluster's association records (`assocs`) and wckey records (`keys`).
    """
    accounts = {record.user: {cluster: record.acct} for record in assocs if record.is_def == 1}
    wckeys = {record.user: {cluster: record.name} for record in keys if record.is_def == 1}
    for record in users:
        name, level = record.name, min(max(record.admin_level, 1), 3)
        coordinated = tuple(sorted(item.name for item in record.coord_accts or ()))
        yield User(name, uids.get(name), level, coordinated, accounts.get(name, {}), wckeys.get(name, {}))


def _association_row(record: Any, cluster: str) -> Association:
    """Convert slurmdbd's association record, fetched without inherited limits, to the stored form."""
    key = cluster, record.acct, record.user or "", record.partition or ""
    parent = "" if record.user else record.parent_acct or ""
    qos = tuple(sorted(filter(None, record.qos_list or ())))
    return Association(*key, record.id, parent, qos, limits.apply_record({}, record))


def _call_and_sanitize(call_dbd: Callable[[int, Any], Any], message_type: int, cond: Any) -> Any:
    """Send a request and make the response's strings valid text, since slurmdbd stores arbitrary bytes."""
    sanitize_record(response := call_dbd(message_type, cond))
    return response


def _federation_member_row(record: wire.DbCluster, federation: str, cached: Registry) -> ClusterRecord:
    """Convert a federation member to a cluster row. An offline member keeps its last known address."""
    name = ascii_lower(record.name or "")
    before = cached.sites.get(name, ClusterRecord(name))
    address = (record.control_host or "", record.control_port) if record.control_port else (before.host, before.port)
    return ClusterRecord(
        name, record.id, *address, int(record.rpc_version), int(record.flags), is_disconnected=not record.control_port,
        federation=federation, fed_id=record.fed_id, fed_state=int(record.fed_state),
        features=tuple(filter(None, record.fed_feature_list or ())),
    )  # fmt: skip


def diff_rows(cached: Registry, rows: list[Row]) -> list[Row]:
    """Return the updated and deleted accounting entities that make `cached` contain exactly `rows`."""
    new = Registry().with_rows(rows)
    deleted = [row.with_(deleted=True) for row in cached.rows_since(new) if not (row.deleted or new.has(row))]
    return [*deleted, *new.rows_since(cached)]
