"""What controllers tell an accounting daemon, and what they are told of changes in the registry."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from flurm.accounting import reports
from flurm.accounting.chronicle.jobs import index_of
from flurm.accounting.desk import Desk
from flurm.accounting.errors import Away
from flurm.accounting.history import usage
from flurm.accounting.registry import shown
from flurm.accounting.registry.draft import listed, name_of
from flurm.accounting.reports import Own, Report, Text
from flurm.bridge.readable import make_readable
from flurm.core.records.registry import Registry, Site
from protocol import messages as wire
from protocol.constants import NO_VAL64, JobFlag, MessageType
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import RC_AS_CLUSTER_ID, UpdateType
from protocol.errno import Errno
from protocol.nested import Message, pack_messages, unpack_messages
from protocol.versions import Version
from protocol.wire import Bits

__all__ = ["TOLD", "job_starts", "register", "several", "take", "updates"]

TOLD = frozenset({Dbd.DBD_JOB_HEAVY, Dbd.DBD_REGISTER_CTLD, *(each for each in reports.KINDS if isinstance(each, Dbd))})
_ENDED_BY_SLURM = 1
"""slurmctld's status for a job that it has ended itself: slurmdbd makes an exit code of it, not SIGHUP."""


def take(messages: list[Message], desk: Desk) -> list[Message]:
    """Keep these durably; an answer to each."""
    answers = [_answer(each, desk) for each in messages]
    desk.keeper.report(name_of(desk.cluster), [one for each in messages for one in _reports(each)], desk)
    return answers


def several(request: wire.DbdMessages, desk: Desk) -> wire.DbdMessages:
    """DBD_SEND_MULT_MSG."""
    messages = unpack_messages(request, desk.version)
    for each in messages:
        if each.record is not None:
            make_readable(each.record)
    return pack_messages(take(messages, desk), desk.version)


def job_starts(request: wire.DbdJobStarts, desk: Desk) -> wire.DbdIdRcs:
    """DBD_SEND_MULT_JOB_START."""
    answers = take([Message(Dbd.DBD_JOB_START, each) for each in request.items or ()], desk)
    return wire.DbdIdRcs([each.record for each in answers if isinstance(each.record, wire.DbdIdRc)])


def _reports(message: Message) -> Iterator[Report]:
    told = message.record
    if isinstance(told, wire.DbdJobHeavy):
        for digest, text, is_script in ((told.script_hash, told.script, True), (told.env_hash, told.env, False)):
            if digest and text:
                yield Own.TEXT, Text(digest, text.encode(errors="surrogateescape"), is_script)
    elif isinstance(told, wire.DbdJobComplete) and told.exit_code == _ENDED_BY_SLURM:
        yield message.number, replace(told, exit_code=1 << 8)
    elif message.number in TOLD & reports.KINDS.keys():
        yield message.number, told


def _answer(message: Message, desk: Desk) -> Message:
    told: Any = message.record
    match message.number:
        case Dbd.DBD_JOB_START:
            if told.db_index in (0, NO_VAL64):
                told.db_index = index_of(told.job_id, told.submit_time)
            wanted = (JobFlag.SEND_SCRIPT if told.script_hash else 0) | (JobFlag.SEND_ENV if told.env_hash else 0)
            return Message(Dbd.DBD_ID_RC, wire.DbdIdRc(told.job_id, told.db_index, wanted))
        case Dbd.DBD_REGISTER_CTLD:
            code = register(told, desk)
        case Dbd.DBD_CLUSTER_TRES:
            code = MessageType.ACCOUNTING_FIRST_REG if _is_new(desk) else 0
        case _:
            code = 0 if message.number in TOLD else Errno.ESLURM_NOT_SUPPORTED
    return Message(MessageType.PERSIST_RC, wire.PersistReply(None, 0, code, message.number))


def _is_new(desk: Desk) -> bool:
    """Whether nothing is known of the cluster yet: told so, its controller reports all that it has."""
    with contextlib.suppress(Away), desk.keeper.books.current().reading() as connection:
        known = usage.of_clusters(wire.DbClusterCond(cluster_list=[desk.cluster]), desk.draft, connection)
        return not any(each.tres_str for each in known.items or ())
    return False


def register(told: wire.DbdRegisterCtld, desk: Desk) -> int:
    """DBD_REGISTER_CTLD; the return code, which from 24.11 on has the cluster's id in it."""
    site = Site(name_of(desk.cluster), told.cluster_id, desk.peer, told.port, desk.version, told.flags)
    number = desk.keeper.register(site, desk).id
    return RC_AS_CLUSTER_ID | number if desk.version >= Version.V24_11 else 0


def updates(before: Registry, after: Registry, cluster: str) -> list[wire.DbUpdateObject]:
    """What a cluster's controller has to be told. Nothing is named before it is added, or after it is removed."""
    then, now, first, last = _as_seen(before, cluster), _as_seen(after, cluster), [], []
    whose = {(then["ASSOC"].get(key, new).user, new.user) for key, new in now["ASSOC"].items()}
    for old_name, name in (pair for pair in whose if pair[0] != pair[1]):
        then["USER"][name] = then["USER"].pop(old_name)
        now["USER"][name].old_name = old_name
    for kind in now:
        both = [(then[kind][key], each) for key, each in now[kind].items() if then[kind].get(key, each) != each]
        first.append((f"ADD_{kind}", [each for key, each in now[kind].items() if key not in then[kind]]))
        first.append((f"MODIFY_{kind}", [_cleared(*pair) for pair in both]))
        last.append((f"REMOVE_{kind}", [each for key, each in reversed(then[kind].items()) if key not in now[kind]]))
        if kind == "USER":
            first.append(("ADD_COORD", [new for old, new in both if old.coord_accts != new.coord_accts]))
    news = [wire.DbUpdateObject(UpdateType[what], some) for what, some in (*first, *reversed(last)) if some]
    if _federation(before, cluster) != _federation(after, cluster):
        news.append(wire.DbUpdateObject(UpdateType.UPDATE_FEDS, _all_federations(after)))
    return news


def _federation(registry: Registry, cluster: str) -> list[object]:
    """What a cluster knows of it. That a sibling is away it sees by itself."""
    members = registry.federation_of(cluster)
    return [(each.with_(is_away=False, last_id=0), registry.federations[each.federation]) for each in members]


def _all_federations(registry: Registry) -> list[wire.DbFederation]:
    """A controller looks for itself in them, and is in none where it finds nothing."""
    as_last_seen = registry.with_rows(each.with_(is_away=False) for each in registry.sites.values())
    return [*map(shown.Shown(as_last_seen).federation, listed(registry.federations))]


def _as_seen(registry: Registry, cluster: str) -> dict[str, dict[object, Any]]:
    views = shown.Shown(registry)
    places = sorted((row for row in listed(registry.associations) if row.cluster == cluster), key=views.place)
    licenses = [shown.resource(row, [cluster]) for row in listed(registry.resources) if cluster in row.allowed]
    return {
        "TRES": {row.id: shown.tres(row) for row in listed(registry.tres)},
        "QOS": {row.id: views.qos(row) for row in listed(registry.qos)},
        "USER": {row.name: views.user(row, cluster) for row in listed(registry.users)},
        "ASSOC": {row.id: views.association(row) for row in places},
        "WCKEY": {row.id: views.wckey(row) for row in listed(registry.wckeys) if row.cluster == cluster},
        "RES": {
            each.id: replace(each, clus_res_list=None, has_clus_res=0, clus_res_rec=part)
            for each in licenses
            for part in each.clus_res_list or ()
        },
    }


def _cleared(old: Any, new: Any) -> Any:
    """To a controller no text means that it stays as it is, an empty one that it is gone."""
    gone = (name for name in old.__struct_fields__ if isinstance(getattr(old, name), str) and not getattr(new, name))
    if isinstance(new, wire.DbQos) and old.preempt_bitstr and not new.preempt_bitstr:
        new = replace(new, preempt_bitstr=Bits(old.preempt_bitstr.size, 0))
    return replace(new, **dict.fromkeys(gone, ""))
