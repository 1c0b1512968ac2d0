"""The queries that read the accounting history.

Each has a name and serializable argument and result types, so that a controller whose store is faulty can have another
controller run it. The names are part of the protocol between controllers. A query changes nothing but `draft.reports`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa

from flurm.accounting.history import jobs, listings, usage
from flurm.accounting.registry import choosing, users
from flurm.accounting.registry.draft import Draft
from flurm.accounting.reports import Deed
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.errno import Errno
from protocol.schema import Record

__all__ = ["QUERIES"]

MOST_ANSWER = 512 << 20


class Query(NamedTuple):
    """A function of an argument, the client's draft and a database connection, with the types that it uses."""

    run: Callable[[Any, Draft, sa.Connection], Any]
    argument_type: Any
    result_type: Any
    allows_stale: bool = False
    """Whether it may skip queued records that cannot be written now."""

    def encode_argument(self, argument: Any, version: int) -> bytes:
        """Serialize an argument. Slurm's records use the client's wire format, because msgpack cannot hold bitmaps."""
        return pack(argument, version) if isinstance(argument, Record) else msgspec.msgpack.encode(argument)

    def decode_argument(self, data: bytes, version: int) -> Any:
        """Reverse `encode_argument`."""
        if isinstance(self.argument_type, type) and issubclass(self.argument_type, Record):
            return unpack(self.argument_type, data, version)
        return msgspec.msgpack.decode(data, type=self.argument_type)


def _jobs(cond: wire.DbJobCond, draft: Draft, connection: Any) -> bytearray:
    """The body of DBD_GOT_JOBS: as records they would take ten times the memory."""
    body, count = bytearray(4), 0
    for job in jobs.found(cond, draft, connection):
        body += pack(job, draft.version)
        count += 1
        if len(body) > MOST_ANSWER:
            raise TurnedDown(
                Errno.ESLURM_RESULT_TOO_LARGE, f"More than {count} jobs match the query: request a shorter time range"
            )
    body[:4] = count.to_bytes(4)
    body += bytes(4)
    return body


def _association_usage(cond: wire.DbAssocCond, draft: Draft, connection: sa.Connection) -> wire.DbdAssocs:
    found = choosing.seen(cond, draft)
    usage.of_associations(found, cond, draft, connection)
    return wire.DbdAssocs(found)


def _user_usage(argument: tuple[Any, str], draft: Draft, connection: sa.Connection) -> wire.DbdUsers:
    cond, cluster = argument
    found = users.get(cond, draft, cluster)
    associations = [each for user in found.items or () for each in user.assoc_list or ()]
    usage.of_associations(associations, cond.assoc_cond, draft, connection)
    return found


QUERIES = {
    "jobs": Query(_jobs, wire.DbJobCond, bytearray),
    "modify jobs": Query(jobs.modify, wire.DbdModifyJob, wire.DbdLines),
    "end runaway jobs": Query(jobs.end_runaways, wire.DbdJobs, None),
    "active jobs": Query(lambda _, draft, connection: jobs.active(connection), None, list[jobs.ActiveJob]),
    "events": Query(listings.events, wire.DbEventCond, wire.DbdEvents),
    "reservations": Query(listings.reservations, wire.DbReservationCond, wire.DbdReservations),
    "transactions": Query(listings.transactions, wire.DbTxnCond, wire.DbdTxns),
    "clusters": Query(usage.of_clusters, wire.DbClusterCond, wire.DbdClusters, allows_stale=True),
    "cluster usage": Query(usage.of_clusters, wire.DbClusterCond, wire.DbdClusters),
    "association usage": Query(_association_usage, wire.DbAssocCond, wire.DbdAssocs),
    "user usage": Query(_user_usage, tuple[wire.DbUserCond, str], wire.DbdUsers),
    "wckeys": Query(usage.of_wckeys, wire.DbWckeyCond, wire.DbdWckeys),
    "audit": Query(
        lambda filters, draft, connection: listings.deeds(connection, *filters),
        tuple[int, int | None, str | None, int],
        list[Deed],
    ),
}
