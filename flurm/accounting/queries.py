"""The queries that read the accounting history.

Each has a name and serializable argument and result types, so that a controller whose store is faulty can have another
controller run it. The names are part of the protocol between controllers. A query changes nothing but `txn.events`.
"""

import errno
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from flurm.accounting.event_types import AuditRecord
from flurm.accounting.history import jobs, listings, retained_jobs, usage
from flurm.accounting.registry import filters, users
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.errno import Errno
from protocol.job_history import find_selection
from protocol.schema import Record

MAX_RESPONSE_BYTES = 512 << 20


class HistoryQuery(NamedTuple):
    """A query of the accounting database, with the types needed to send it to another controller."""

    run: Callable[[Any, RegistryTransaction, sa.Connection], Any]
    argument_type: Any
    result_type: Any
    allows_stale: bool = False
    """Whether it may skip queued records that cannot be written now."""
    allows_gap: bool = True
    """Whether it may run while lost records are being reconstructed. Queries that lead to changes may not."""

    def encode_argument(self, argument: Any, version: int) -> bytes:
        """Serialize an accounting query's argument, so that another controller can run the query.

        Slurm's records use the wire format of the client's `version`, because msgpack cannot hold bitmaps.
        """
        return pack(argument, version) if isinstance(argument, Record) else msgspec.msgpack.encode(argument)

    def decode_argument(self, data: bytes, version: int) -> Any:
        """Deserialize the argument of an accounting query that another controller has forwarded."""
        if isinstance(self.argument_type, type) and issubclass(self.argument_type, Record):
            return unpack(self.argument_type, data, version)
        return msgspec.msgpack.decode(data, type=self.argument_type)


def _pack_matching_jobs(cond: wire.DbJobCond, txn: RegistryTransaction, connection: Any) -> bytearray:
    """Return the encoded DBD_GOT_JOBS body for the matching jobs. Records would take ten times the memory."""
    try:
        selection = find_selection(cond)
    except (msgspec.DecodeError, RecursionError) as error:
        raise PersistentRpcError(errno.EINVAL, f"The selection of jobs is invalid: {error}") from None
    body, count = bytearray(4), 0
    for job in jobs.find_jobs(cond, txn, connection, selection):
        body += pack(job, txn.version)
        count += 1
        if len(body) > MAX_RESPONSE_BYTES:
            raise PersistentRpcError(
                Errno.ESLURM_RESULT_TOO_LARGE, f"More than {count} jobs match the query: request a shorter time range"
            )
    body[:4] = count.to_bytes(4)
    body += bytes(4)
    return body


def _association_usage(cond: wire.DbAssocCond, txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdAssocs:
    """Return the matching associations with their usage."""
    associations = filters.visible_associations(cond, txn)
    usage.attach_association_usage(associations, cond, txn, connection)
    return wire.DbdAssocs(associations)


def _user_usage(argument: tuple[Any, str], txn: RegistryTransaction, connection: sa.Connection) -> wire.DbdUsers:
    """Return users with their associations' usage. `argument` is `(user condition, cluster name)`."""
    cond, cluster = argument
    response = users.get(cond, txn, cluster)
    associations = [assoc for user in response.items or () for assoc in user.assoc_list or ()]
    usage.attach_association_usage(associations, cond.assoc_cond, txn, connection)
    return response


QUERIES = {
    "jobs": HistoryQuery(_pack_matching_jobs, wire.DbJobCond, bytearray),
    "modify jobs": HistoryQuery(jobs.modify_jobs, wire.DbdModifyJob, wire.DbdLines, allows_gap=False),
    "end runaway jobs": HistoryQuery(jobs.end_runaway_jobs, wire.DbdJobs, None, allows_gap=False),
    "active jobs": HistoryQuery(
        lambda _, txn, connection: jobs.find_active_jobs(connection), None, list[jobs.ActiveJob], allows_gap=False
    ),
    "retained jobs": HistoryQuery(retained_jobs.find_retained_jobs, tuple[str, int, bool], retained_jobs.RetainedJobs),
    "events": HistoryQuery(listings.get_events, wire.DbEventCond, wire.DbdEvents),
    "reservations": HistoryQuery(listings.get_reservations, wire.DbReservationCond, wire.DbdReservations),
    "transactions": HistoryQuery(listings.get_transactions, wire.DbTxnCond, wire.DbdTxns),
    "clusters": HistoryQuery(usage.get_clusters, wire.DbClusterCond, wire.DbdClusters, allows_stale=True),
    "cluster usage": HistoryQuery(usage.get_clusters, wire.DbClusterCond, wire.DbdClusters),
    "association usage": HistoryQuery(_association_usage, wire.DbAssocCond, wire.DbdAssocs),
    "user usage": HistoryQuery(_user_usage, tuple[wire.DbUserCond, str], wire.DbdUsers),
    "wckeys": HistoryQuery(usage.get_wckeys, wire.DbWckeyCond, wire.DbdWckeys),
    "audit": HistoryQuery(
        lambda filters, txn, connection: listings.get_audit_records(connection, *filters),
        tuple[int, int | None, str | None, int],
        list[AuditRecord],
    ),
}
