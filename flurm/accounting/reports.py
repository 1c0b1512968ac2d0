"""Reports: what goes into the history. Those of jobs, steps and nodes are the messages of slurmctld to slurmdbd,
so that there is one way in for both kinds of controller, and FLURM's can tell a real slurmdbd.

Each may be taken twice without harm, as long as those that followed it follow again.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Any

import msgspec

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

__all__ = ["KINDS", "Amendment", "Deed", "Own", "Report", "Text", "decode", "encode"]

Report = tuple[int, Any]
"""A key of KINDS, and such a record."""


class Own(IntEnum):
    """Reports that are no message of Slurm's."""

    TRANSACTION = 1
    AMENDMENT = 2
    DEED = 3
    TEXT = 4


class Amendment(msgspec.Struct):
    """Columns of a job that are changed afterwards."""

    cluster: str
    jobid: int
    submit: int
    values: dict[str, int | str]


class Deed(msgspec.Struct):
    """A line of the audit trail."""

    time: int
    uid: int
    origin: str
    action: str
    target: str
    details: str
    outcome: str


class Text(msgspec.Struct):
    """A script or an environment, byte for byte."""

    digest: str
    content: bytes
    is_script: bool


KINDS: dict[int, type] = {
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
    Own.TRANSACTION: wire.DbTxn,
    Own.AMENDMENT: Amendment,
    Own.DEED: Deed,
    Own.TEXT: Text,
}
_pairs = msgspec.msgpack.Decoder(list[tuple[int, msgspec.Raw]])


def encode(reports: Iterable[Report]) -> bytes:
    """For the log and the outbox; fields go by their names, so that later releases read them."""
    return msgspec.msgpack.encode(list(reports))


def decode(data: bytes) -> list[Report]:
    """What `encode` was given."""
    return [(kind, msgspec.msgpack.decode(raw, type=KINDS[kind])) for kind, raw in _pairs.decode(data)]
