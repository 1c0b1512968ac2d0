"""Accounting events, the input of the history, and their serialization.

Job, step and node events are the messages that slurmctld sends to slurmdbd. Both kinds of controller therefore share
one ingestion path, and FLURM can also report to a real slurmdbd.

An event can safely be applied twice, provided that the events after it are also applied again.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Any

import msgspec

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

AccountingEvent = tuple[int, Any]
"""A key of `RECORD_TYPES` and a record of the corresponding type."""


class FlurmEventType(IntEnum):
    """The accounting event types that have no Slurm message. They are stored by number."""

    TRANSACTION = 1
    AMENDMENT = 2
    AUDIT = 3
    TEXT = 4


class JobAmendment(msgspec.Struct):
    """A later change to columns of a stored job record."""

    cluster: str
    jobid: int
    submit: int
    values: dict[str, int | str]


class AuditRecord(msgspec.Struct):
    """One entry of the audit trail."""

    time: int
    uid: int
    origin: str
    action: str
    target: str
    details: str
    outcome: str


class JobText(msgspec.Struct):
    """The exact content of a batch script or job environment, with its digest."""

    digest: str
    content: bytes
    is_script: bool


RECORD_TYPES: dict[int, type] = {
    Dbd.DBD_JOB_START: wire.DbdJobStart,
    Dbd.DBD_JOB_COMPLETE: wire.DbdJobComplete,
    Dbd.DBD_JOB_SUSPEND: wire.DbdJobSuspend,
    Dbd.DBD_STEP_START: wire.DbdStepStart,
    Dbd.DBD_STEP_COMPLETE: wire.DbdStepComplete,
    Dbd.DBD_NODE_STATE: wire.DbdNodeState,
    Dbd.DBD_CLUSTER_TRES: wire.DbdClusterTres,
    Dbd.DBD_FLUSH_JOBS: wire.DbdClusterTres,
    Dbd.DBD_ADD_RESV: wire.DbReservation,
    Dbd.DBD_MODIFY_RESV: wire.DbReservation,
    Dbd.DBD_REMOVE_RESV: wire.DbReservation,
    FlurmEventType.TRANSACTION: wire.DbTxn,
    FlurmEventType.AMENDMENT: JobAmendment,
    FlurmEventType.AUDIT: AuditRecord,
    FlurmEventType.TEXT: JobText,
}
_event_decoder = msgspec.msgpack.Decoder(list[tuple[int, msgspec.Raw]])


class EncodedEvents(Sequence[AccountingEvent]):
    """Events that another process has serialized. Counting them and serializing them again need no decoding."""

    __slots__ = ("_count", "data")

    def __init__(self, data: bytes, count: int) -> None:
        """Hold the result of `encode_events` for `count` events."""
        self.data, self._count = data, count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[AccountingEvent]:
        return iter(decode_events(self.data))

    def __getitem__(self, index: Any) -> Any:
        return decode_events(self.data)[index]


def encode_events(events: Iterable[AccountingEvent]) -> bytes:
    """Serialize accounting events for the Raft log and the on-disk delivery queue.

    Fields are stored by name so that later releases can read them.
    """
    return events.data if isinstance(events, EncodedEvents) else msgspec.msgpack.encode(list(events))


def decode_events(data: bytes) -> list[AccountingEvent]:
    """Deserialize the (type, record) accounting events that `encode_events` wrote."""
    return [(kind, msgspec.msgpack.decode(raw, type=RECORD_TYPES[kind])) for kind, raw in _event_decoder.decode(data)]
