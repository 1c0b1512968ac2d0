"""The registry of an accounting daemon, read as any client may: all that is about one cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from flurm.accounting import tres
from flurm.accounting.registry import limits
from flurm.bridge.readable import make_readable
from flurm.core.records.bits import bits_of
from flurm.core.records.case import lowered
from flurm.core.records.registry import (
    Association,
    Federation,
    Qos,
    Registry,
    Row,
    SharedResource,
    Site,
    Tres,
    User,
    WcKey,
)
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag

__all__ = ["differences", "rows_of"]


def rows_of(
    ask: Callable[[int, Any], Any], cluster: str, uids_of: Callable[[list[str]], dict[str, int | None]], known: Registry
) -> Iterator[Row]:
    """`ask` gives the daemon's answer to a request; `known` is the copy so far, whose users keep their uids."""
    ask = partial(_readable, ask)
    own = wire.DbAssocCond(None, [cluster], without_parent_limits=1, with_raw_qos=1)
    own.flags = AssocCondFlag.WOPL | AssocCondFlag.RAW_QOS
    places = ask(Dbd.DBD_GET_ASSOCS, own).items or ()
    keys = ask(Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond([cluster])).items or ()
    accounts = {each.user: {cluster: each.acct} for each in places if each.is_def == 1}
    wckeys = {each.user: {cluster: each.name} for each in keys if each.is_def == 1}
    yield Site(cluster)
    for each in ask(Dbd.DBD_GET_FEDERATIONS, wire.DbFederationCond([cluster])).items or ():
        yield Federation(each.name, int(each.flags))
        yield from (_member(one, each.name, known) for one in each.cluster_list or ())
    for each in ask(Dbd.DBD_GET_TRES, wire.DbTresCond()).items or ():
        yield Tres(tres.name(each.type, each.name), each.id)
    for each in ask(Dbd.DBD_GET_QOS, wire.DbQosCond()).items or ():
        preempts = tuple(bits_of(each.preempt_bitstr.mask)) if each.preempt_bitstr else ()
        yield Qos(
            each.name,
            each.id,
            each.description or "",
            each.flags,
            preempts,
            each.preempt_mode,
            limits.changed({}, each),
        )
    people = ask(Dbd.DBD_GET_USERS, wire.DbUserCond(with_coords=1)).items or ()
    uids = {name: user.uid for name, user in known.users.items() if not user.deleted}
    uids |= uids_of([each.name for each in people if each.name not in uids])
    for each in people:
        his, level = tuple(sorted(one.name for one in each.coord_accts or ())), min(max(each.admin_level, 1), 3)
        yield User(each.name, uids.get(each.name), level, his, accounts.get(each.name, {}), wckeys.get(each.name, {}))
    for each in places:
        whose = cluster, each.acct, each.user or "", each.partition or ""
        qos = tuple(sorted(filter(None, each.qos_list or ())))
        yield Association(*whose, each.id, "" if each.user else each.parent_acct or "", qos, limits.changed({}, each))
    yield from (WcKey(cluster, each.user, each.name, each.id) for each in keys)
    for each in ask(Dbd.DBD_GET_RES, wire.DbResCond(cluster_list=[cluster], with_clusters=1)).items or ():
        allowed = {part.cluster: part.allowed or part.percent_allowed for part in each.clus_res_list or ()}
        consumed = 0 if each.last_consumed == NO_VAL else each.last_consumed
        name = f"{each.name}@{each.server}"
        yield SharedResource(name, each.id, "", "", each.count, consumed, each.flags, allowed, each.last_update)


def _readable(ask: Callable[[int, Any], Any], number: int, cond: Any) -> Any:
    """slurmdbd keeps whatever bytes were typed."""
    make_readable(answer := ask(number, cond))
    return answer


def _member(told: wire.DbCluster, federation: str, known: Registry) -> Site:
    """One that is away keeps the address that it had."""
    name = lowered(told.name or "")
    before = known.sites.get(name, Site(name))
    where = (told.control_host or "", told.control_port) if told.control_port else (before.host, before.port)
    return Site(
        name, told.id, *where, int(told.rpc_version), int(told.flags), is_away=not told.control_port,
        federation=federation, fed_id=told.fed_id, fed_state=int(told.fed_state),
        features=tuple(filter(None, told.fed_feature_list or ())),
    )  # fmt: skip


def differences(known: Registry, rows: list[Row]) -> list[Row]:
    """What makes a registry one of just these rows."""
    new = Registry().with_rows(rows)
    gone = [row.with_(deleted=True) for row in known.rows_since(new) if not (row.deleted or new.has(row))]
    return [*gone, *new.rows_since(known)]
