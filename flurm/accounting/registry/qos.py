"""Qualities of service."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter

from flurm.accounting.registry import associations, limits, unknown_tres
from flurm.accounting.registry.draft import Draft, among, lines, listed, name_of
from flurm.accounting.registry.shown import Shown
from flurm.core.records.registry import Qos, changed_ids
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import QosCondFlag, QosFlag
from protocol.errno import Errno

__all__ = ["add", "changed_flags", "get", "modify", "remove"]

_JOBS_NAMED = 20


def _chosen(cond: wire.DbQosCond, draft: Draft) -> list[Qos]:
    rows = listed(draft.registry.qos, cond.with_deleted or cond.flags & QosCondFlag.WITH_DELETED)
    return [
        row
        for row in sorted(rows, key=lambda row: row.id)
        if among(row.name, cond.name_list)
        and among(row.id, cond.id_list)
        and among(row.description, cond.description_list)
        and (cond.preempt_mode in (0, NO_VAL16) or cond.preempt_mode & row.preempt_mode)
    ]


def get(cond: wire.DbQosCond, draft: Draft) -> wire.DbdQosList:
    """DBD_GET_QOS."""
    return wire.DbdQosList([Shown(draft.registry).qos(row) for row in _chosen(cond, draft)])


def changed_flags(flags: int, given: int) -> int:
    """Flags after a word whose upper bits say how it is meant."""
    named = given & (QosFlag.NOTSET - 1)
    if given & QosFlag.REMOVE or given == INFINITE:
        return flags & ~named
    return flags | named if given & (QosFlag.ADD | QosFlag.NOTSET) else named


def _update(action: int, row: Qos, record: wire.DbQos, draft: Draft) -> None:
    record = limits.absolute(record, row.limits, draft.version)
    unknown_tres.refuse(record, draft.registry)
    preempts = set(row.preempts)
    if record.preempt_list:
        given = associations.qos_words(record.preempt_list, draft)
        preempts = changed_ids(preempts, given) if given else set()
    is_cleared = record.description == "" and action == Dbd.DBD_MODIFY_QOS
    draft.change(
        action,
        row,
        description="" if is_cleared else record.description or row.description,
        flags=changed_flags(row.flags, int(record.flags)),
        preempts=tuple(sorted(preempts)),
        preempt_mode=row.preempt_mode if record.preempt_mode == NO_VAL16 else record.preempt_mode,
        limits=limits.changed(row.limits, record),
    )
    try:
        TopologicalSorter({each.id: each.preempts for each in listed(draft.registry.qos)}).prepare()
    except CycleError:
        raise TurnedDown(Errno.ESLURM_QOS_PREEMPTION_LOOP) from None


def add(request: wire.DbdQosList, draft: Draft) -> None:
    """DBD_ADD_QOS."""
    for record in request.items or ():
        row = Qos(name_of(record.name), max(each.id for each in draft.registry.qos.values()) + 1)
        if not draft.registry.has(row):
            _update(Dbd.DBD_ADD_QOS, row.with_(id=draft.registry.qos.get(row.name, row).id), record, draft)


def modify(request: wire.DbdModifyQos, draft: Draft) -> wire.DbdLines:
    """DBD_MODIFY_QOS."""
    rows = _chosen(request.cond, draft)
    for row in rows:
        _update(Dbd.DBD_MODIFY_QOS, row, request.rec, draft)
    return lines(row.name for row in rows)


def remove(cond: wire.DbQosCond, draft: Draft) -> wire.DbdLines:
    """DBD_REMOVE_QOS: also from all that name it, unless it is somebody's default, or has jobs."""
    rows = {row.id: row for row in _chosen(cond, draft)}
    if jobs := draft.jobs_in([*rows]):
        first = ", ".join(map(str, jobs[:_JOBS_NAMED])) + (" ..." if jobs[_JOBS_NAMED:] else "")
        raise TurnedDown(
            Errno.ESLURM_JOBS_RUNNING_ON_ASSOC,
            f"The QOS has pending or running jobs; cancel them or let them finish first: {first}",
        )
    for place in listed(draft.registry.associations):
        if place.limits.get("def_qos_id") in rows:
            raise TurnedDown(Errno.ESLURM_INVALID_QOS, f"Cannot remove the default QOS of {associations.line(place)}")
        rest = tuple(word for word in place.qos if abs(int(word)) not in rows)
        if rest != place.qos:
            draft.put(place.with_(qos=rest or (("0",) if place.qos[0].isdigit() else ())))
    for other in listed(draft.registry.qos):
        draft.put(other.with_(preempts=tuple(each for each in other.preempts if each not in rows)))
    for row in rows.values():
        draft.change(Dbd.DBD_REMOVE_QOS, row, deleted=True)
    return lines(row.name for row in rows.values())
