"""Handles controllers' messages to the accounting daemon and builds the registry updates sent back."""

import contextlib
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from flurm.accounting import event_types
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent, FlurmEventType, JobText
from flurm.accounting.events.jobs import make_db_index
from flurm.accounting.history import usage
from flurm.accounting.registry.filters import with_descendants
from flurm.accounting.registry.transaction import validate_name
from flurm.accounting.session import ClientSession
from flurm.bridge.accounting import to_wire
from flurm.bridge.accounting.name_filters import list_rows
from flurm.core.records.registry import TABLES, Association, ClusterRecord, Registry, Row, User, WcKey
from flurm.slurm.sanitize import sanitize_record
from flurm.slurm.step_usage import tres_record
from protocol import messages as wire
from protocol.constants import NO_VAL64, JobFlag, MessageType
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import RC_AS_CLUSTER_ID, UpdateType
from protocol.dbd_nested import NestedMessage, pack_messages, unpack_messages
from protocol.errno import Errno
from protocol.versions import Version
from protocol.wire import Bits

CONTROLLER_MESSAGE_TYPES = frozenset(
    {Dbd.DBD_JOB_HEAVY, Dbd.DBD_REGISTER_CTLD, *(each for each in event_types.RECORD_TYPES if isinstance(each, Dbd))}
)
_ENDED_BY_SLURM = 1
"""slurmctld's status for a job that it ended itself. slurmdbd treats it as exit code 1, not as SIGHUP."""


def store_messages(messages: list[NestedMessage], session: ClientSession) -> list[NestedMessage]:
    """Durably queue the accounting events in a controller's DBD messages and return a reply for each."""
    replies = [_reply_to(message, session) for message in messages]
    session.backend.store_events(
        validate_name(session.cluster), [event for message in messages for event in _message_events(message)], session
    )
    return replies


def handle_message_batch(request: wire.DbdMessages, session: ClientSession) -> wire.DbdMessages:
    """Handle DBD_SEND_MULT_MSG: store the nested messages and return their replies."""
    messages = unpack_messages(request, session.version)
    for message in messages:
        if message.record is not None:
            sanitize_record(message.record)
    return pack_messages(store_messages(messages, session), session.version)


def handle_job_starts(request: wire.DbdJobStarts, session: ClientSession) -> wire.DbdIdRcs:
    """Handle DBD_SEND_MULT_JOB_START: store the job starts and return their database indexes."""
    replies = store_messages([NestedMessage(Dbd.DBD_JOB_START, item) for item in request.items or ()], session)
    return wire.DbdIdRcs([item.record for item in replies if isinstance(item.record, wire.DbdIdRc)])


def _message_events(message: NestedMessage) -> Iterator[AccountingEvent]:
    """Yield the accounting events to store for a controller's message."""
    record = message.record
    if isinstance(record, wire.DbdJobHeavy):
        for digest, text, is_script in (
            (record.script_hash, record.script, True),
            (record.env_hash, record.env, False),
        ):
            if digest and text:
                yield FlurmEventType.TEXT, JobText(digest, text.encode(errors="surrogateescape"), is_script)
    elif isinstance(record, wire.DbdJobComplete) and record.exit_code == _ENDED_BY_SLURM:
        yield message.number, replace(record, exit_code=1 << 8)
    elif message.number in CONTROLLER_MESSAGE_TYPES & event_types.RECORD_TYPES.keys():
        yield message.number, record


def _reply_to(message: NestedMessage, session: ClientSession) -> NestedMessage:
    """Return the reply to a controller's message, registering it or assigning a `db_index` as needed."""
    record: Any = message.record
    match message.number:
        case Dbd.DBD_JOB_START:
            if record.db_index in (0, NO_VAL64):
                record.db_index = make_db_index(record.job_id, record.submit_time)
            send_flags = (JobFlag.SEND_SCRIPT if record.script_hash else 0) | (
                JobFlag.SEND_ENV if record.env_hash else 0
            )
            return NestedMessage(Dbd.DBD_ID_RC, wire.DbdIdRc(record.job_id, record.db_index, send_flags))
        case Dbd.DBD_REGISTER_CTLD:
            code = register_controller(record, session)
        case Dbd.DBD_CLUSTER_TRES:
            code = MessageType.ACCOUNTING_FIRST_REG if _is_new_cluster(session) else 0
        case _:
            code = 0 if message.number in CONTROLLER_MESSAGE_TYPES else Errno.ESLURM_NOT_SUPPORTED
    return NestedMessage(MessageType.PERSIST_RC, wire.PersistReply(None, 0, code, message.number))


def _is_new_cluster(session: ClientSession) -> bool:
    """Return whether the history has no TRES for the session's cluster, which must then send its full state."""
    with (
        contextlib.suppress(AccountingUnavailableError),
        session.backend.store.flushed_database().reading() as connection,
    ):
        clusters = usage.get_clusters(wire.DbClusterCond(cluster_list=[session.cluster]), session.txn, connection)
        return not any(cluster.tres_str for cluster in clusters.items or ())
    return False


def register_controller(request: wire.DbdRegisterCtld, session: ClientSession) -> int:
    """Handle DBD_REGISTER_CTLD and return the reply code, which includes the cluster id from 24.11 on."""
    cluster = ClusterRecord(
        validate_name(session.cluster), request.cluster_id, session.peer, request.port, session.version, request.flags
    )
    cluster_id = session.backend.register(cluster, session).id
    return RC_AS_CLUSTER_ID | cluster_id if session.version >= Version.V24_11 else 0


def build_registry_updates(before: Registry, after: Registry, cluster: str) -> list[wire.DbUpdateObject]:
    """Return the ACCOUNTING_UPDATE_MSG objects that bring a controller from `before` to `after`.

    They cover the cluster's TRES, QOS, users, associations, wckeys, licenses and federation. They are ordered so that
    no record is referenced before it is added or after it is removed.
    """
    changed = [row for row in after.rows_since(before) if getattr(row, "cluster", cluster) == cluster]
    version = after.sites.get(cluster, ClusterRecord(cluster)).version
    affected = _affected_rows(changed, after, cluster, version)
    previous, current = (_records_for_cluster(item, cluster, affected, version) for item in (before, after))
    # A limit that is set to the inherited value leaves the record as it was, but FLURM's controllers store it.
    edited = {("ASSOC", row.id) for row in changed if isinstance(row, Association)}
    changes, removals = [], []
    user_names = {(previous["ASSOC"].get(key, new).user, new.user) for key, new in current["ASSOC"].items()}
    for old_name, name in (pair for pair in user_names if pair[0] != pair[1]):
        previous["USER"][name] = previous["USER"].pop(old_name)
        current["USER"][name].old_name = old_name
    for kind in current:
        modified = [
            (previous[kind][key], record)
            for key, record in current[kind].items()
            if key in previous[kind] and (previous[kind][key] != record or (kind, key) in edited)
        ]
        changes.append((f"ADD_{kind}", [record for key, record in current[kind].items() if key not in previous[kind]]))
        changes.append((f"MODIFY_{kind}", [_mark_cleared_fields(*pair) for pair in modified]))
        removals.append(
            (f"REMOVE_{kind}", [record for key, record in reversed(previous[kind].items()) if key not in current[kind]])
        )
        if kind == "USER":
            changes.append(("ADD_COORD", [new for old, new in modified if old.coord_accts != new.coord_accts]))
    updates = [
        wire.DbUpdateObject(UpdateType[update_type], records)
        for update_type, records in (*changes, *reversed(removals))
        if records
    ]
    if _federation_state(before, cluster) != _federation_state(after, cluster):
        updates.append(wire.DbUpdateObject(UpdateType.UPDATE_FEDS, _all_federations(after)))
    return updates


def _federation_state(registry: Registry, cluster: str) -> list[object]:
    """Return a comparable view of a cluster's federation.

    Whether a sibling is offline is left out, because controllers detect that themselves.
    """
    members = registry.federation_of(cluster)
    return [
        (member.with_(is_disconnected=False, last_id=0), registry.federations[member.federation]) for member in members
    ]


def _all_federations(registry: Registry) -> list[wire.DbFederation]:
    """Return all federations as wire records. A controller that is listed in none leaves its federation."""
    as_last_seen = registry.with_rows(cluster.with_(is_disconnected=False) for cluster in registry.sites.values())
    return [*map(to_wire.RegistryView(as_last_seen).federation, list_rows(registry.federations))]


def _affected_rows(changed: list[Row], registry: Registry, cluster: str, version: int) -> list[Row]:
    """Return the changed rows and the cluster's other rows whose wire records are derived from them."""
    associations = [row for row in changed if isinstance(row, Association)]
    affected = [*changed, *with_descendants(registry, associations)]
    if any(not row.user for row in associations):  # a coordinator's record lists subaccounts
        affected += (user for user in registry.users.values() if user.coordinates)
    if users := {row.name for row in changed if isinstance(row, User)}:  # for their uids and defaults
        affected += (row for row in registry.associations.values() if row.user in users)
        affected += (row for row in registry.wckeys.values() if row.user in users)
    if associations and version <= Version.V23_02:  # these releases number the whole tree
        affected += registry.associations.values()
    return [row for row in affected if getattr(row, "cluster", cluster) == cluster]


def _records_for_cluster(
    registry: Registry, cluster: str, affected: list[Row], version: int
) -> dict[str, dict[object, Any]]:
    """Return the accounting records that a cluster's controller caches, by kind and then by key.

    The kinds are TRES, QOS, USER, ASSOC, WCKEY and RES. Users are keyed by name, the others by ID. Users,
    associations and wckeys are limited to the keys of the `affected` rows.
    """

    def select(kind: type[Row]) -> list[Any]:
        """Return this registry's version of the affected rows of one type, except deleted ones."""
        table = getattr(registry, TABLES[kind])
        return list_rows({row.key: table[row.key] for row in affected if type(row) is kind and row.key in table})

    view = to_wire.RegistryView(registry, version)
    associations = sorted(select(Association), key=view.sort_key)
    licenses = [
        to_wire.resource_record(row, [cluster]) for row in list_rows(registry.resources) if cluster in row.allowed
    ]
    return {
        "TRES": {row.id: tres_record(row) for row in list_rows(registry.tres)},
        "QOS": {row.id: view.qos(row) for row in list_rows(registry.qos)},
        "USER": {row.name: view.user(row, cluster) for row in select(User)},
        "ASSOC": {row.id: view.association(row) for row in associations},
        "WCKEY": {row.id: view.wckey(row) for row in select(WcKey)},
        "RES": {
            resource.id: replace(resource, clus_res_list=None, has_clus_res=0, clus_res_rec=share)
            for resource in licenses
            for share in resource.clus_res_list or ()
        },
    }


def _mark_cleared_fields(old: Any, new: Any) -> Any:
    """Return `new` with its cleared fields set to empty values, since a controller reads None as unchanged."""
    cleared = (name for name in old.__struct_fields__ if isinstance(getattr(old, name), str) and not getattr(new, name))
    if isinstance(new, wire.DbQos) and old.preempt_bitstr and not new.preempt_bitstr:
        new = replace(new, preempt_bitstr=Bits(old.preempt_bitstr.size, 0))
    return replace(new, **dict.fromkeys(cleared, ""))
