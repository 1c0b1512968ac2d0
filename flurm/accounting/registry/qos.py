"""Request handlers for qualities of service (QOS)."""

from graphlib import CycleError, TopologicalSorter

from flurm.accounting.registry import associations
from flurm.accounting.registry.transaction import RegistryTransaction, list_reply, validate_name
from flurm.bridge.accounting import limits, unknown_tres
from flurm.bridge.accounting.name_filters import list_rows, matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.core.records.registry import Qos, apply_id_changes
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL16
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import QosCondFlag, QosFlag
from protocol.errno import Errno

_MAX_JOBS_LISTED = 20


def _find_matching(cond: wire.DbQosCond, txn: RegistryTransaction) -> list[Qos]:
    """Return the QOS that match a filter's names, ids, descriptions and preempt mode, ordered by id."""
    rows = list_rows(txn.registry.qos, cond.with_deleted or cond.flags & QosCondFlag.WITH_DELETED)
    return [
        row
        for row in sorted(rows, key=lambda row: row.id)
        if matches_filter(row.name, cond.name_list)
        and matches_filter(row.id, cond.id_list)
        and matches_filter(row.description, cond.description_list)
        and (cond.preempt_mode in (0, NO_VAL16) or cond.preempt_mode & row.preempt_mode)
    ]


def get(cond: wire.DbQosCond, txn: RegistryTransaction) -> wire.DbdQosList:
    """Handle DBD_GET_QOS: return the matching QOS."""
    return wire.DbdQosList([RegistryView(txn.registry).qos(row) for row in _find_matching(cond, txn)])


def apply_flag_changes(flags: int, requested: int) -> int:
    """Return QOS, federation or resource `flags` after sacctmgr's `Flags=`, `Flags+=` or `Flags-=`.

    The high bits of `requested` specify whether its other bits are substituted, added or removed.
    """
    bits = requested & (QosFlag.NOTSET - 1)
    if requested & QosFlag.REMOVE or requested == INFINITE:
        return flags & ~bits
    return flags | bits if requested & (QosFlag.ADD | QosFlag.NOTSET) else bits


def _update(action: int, row: Qos, record: wire.DbQos, txn: RegistryTransaction) -> None:
    """Store a QOS with the changes in `record`, rejecting preemption loops."""
    record = limits.resolve_relative(record, row.limits, txn.version)
    unknown_tres.reject(record, txn.registry)
    preempts = set(row.preempts)
    if record.preempt_list:
        requested = associations.validate_qos_ids(record.preempt_list, txn)
        preempts = apply_id_changes(preempts, requested) if requested else set()
    is_cleared = record.description == "" and action == Dbd.DBD_MODIFY_QOS
    txn.update_row(
        action,
        row,
        description="" if is_cleared else record.description or row.description,
        flags=apply_flag_changes(row.flags, int(record.flags)),
        preempts=tuple(sorted(preempts)),
        preempt_mode=row.preempt_mode if record.preempt_mode == NO_VAL16 else record.preempt_mode,
        limits=limits.apply_record(row.limits, record),
    )
    try:
        TopologicalSorter({qos.id: qos.preempts for qos in list_rows(txn.registry.qos)}).prepare()
    except CycleError:
        raise PersistentRpcError(Errno.ESLURM_QOS_PREEMPTION_LOOP) from None


def add(request: wire.DbdQosList, txn: RegistryTransaction) -> None:
    """Handle DBD_ADD_QOS: add each new QOS. A previously deleted one keeps its id."""
    for record in request.items or ():
        row = Qos(validate_name(record.name), max(qos.id for qos in txn.registry.qos.values()) + 1)
        if not txn.registry.has(row):
            _update(Dbd.DBD_ADD_QOS, row.with_(id=txn.registry.qos.get(row.name, row).id), record, txn)


def modify(request: wire.DbdModifyQos, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_MODIFY_QOS: update the matching QOS and return their names."""
    rows = _find_matching(request.cond, txn)
    for row in rows:
        _update(Dbd.DBD_MODIFY_QOS, row, request.rec, txn)
    return list_reply(row.name for row in rows)


def remove(cond: wire.DbQosCond, txn: RegistryTransaction) -> wire.DbdLines:
    """Handle DBD_REMOVE_QOS: remove the matching QOS and all references to them.

    A QOS that has active jobs or is an association's default cannot be removed.
    """
    rows = {row.id: row for row in _find_matching(cond, txn)}
    if jobs := txn.jobs_in([*rows]):
        job_list = ", ".join(map(str, jobs[:_MAX_JOBS_LISTED])) + (" ..." if jobs[_MAX_JOBS_LISTED:] else "")
        raise PersistentRpcError(
            Errno.ESLURM_JOBS_RUNNING_ON_ASSOC,
            f"The QOS has pending or running jobs; cancel them or let them finish first: {job_list}",
        )
    for assoc in list_rows(txn.registry.associations):
        if assoc.limits.get("def_qos_id") in rows:
            raise PersistentRpcError(
                Errno.ESLURM_INVALID_QOS, f"Cannot remove the default QOS of {associations.format_association(assoc)}"
            )
        remaining = tuple(token for token in assoc.qos if abs(int(token)) not in rows)
        if remaining != assoc.qos:
            txn.put(assoc.with_(qos=remaining or (("0",) if assoc.qos[0].isdigit() else ())))
    for other in list_rows(txn.registry.qos):
        txn.put(other.with_(preempts=tuple(qos_id for qos_id in other.preempts if qos_id not in rows)))
    for row in rows.values():
        txn.update_row(Dbd.DBD_REMOVE_QOS, row, deleted=True)
    return list_reply(row.name for row in rows.values())
