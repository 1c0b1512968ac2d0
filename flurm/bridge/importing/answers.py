"""What was asked of a slurmctld, as it came, and what is noted about it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from flurm.bridge.importing.saved import Saved
from flurm.core.records.power import Kept
from protocol.messages import (
    AssocMgrInfoResponse,
    CrontabResponse,
    DbReservation,
    JobInfo,
    NodeInfo,
    PartitionInfo,
    ReservationInfo,
    StepInfo,
    Trigger,
)
from protocol.schema import Record

__all__ = ["Answers", "Note", "backlog"]


class Note(NamedTuple):
    """Something that does not come along, or not as it was."""

    about: str
    """`job 12`, `node n1`, `partition debug`, `reservation maint` ..."""
    text: str

    def __str__(self) -> str:
        return f"{self.about}: {self.text}"


def backlog(unreported: int) -> str:
    """What becomes of records that slurmctld has for the accounting daemon, and what to do."""
    return (
        f"slurmctld has {unreported} records that it has not sent to slurmdbd, so sacct would miss those jobs; keep "
        "slurmdbd running until `sdiag` shows a DBD Agent queue size of 0"
    )


class Answers(msgspec.Struct, frozen=True):
    """Everything that a slurmctld told; `environments` and `saved` are not from itself but from its StateSaveLocation,
    `tres_ids` and `reserved` from the accounting daemon.

    Scripts and environments are by the id of the job that has them, an array's by the array's own id.
    """

    version: int
    """Of the protocol that it answered in."""
    asked_s: int
    cluster_name: str
    release: str
    next_job_id: int
    """0: not told."""
    jobs: tuple[JobInfo, ...] = ()
    nodes: tuple[NodeInfo, ...] = ()
    partitions: tuple[PartitionInfo, ...] = ()
    steps: tuple[StepInfo, ...] = ()
    reservations: tuple[ReservationInfo, ...] = ()
    triggers: tuple[Trigger, ...] = ()
    crontabs: Mapping[int, CrontabResponse] = {}
    """By uid."""
    usage: AssocMgrInfoResponse | None = None
    unreported: int = 0
    """How many records it still had to send to the accounting daemon."""
    tres_ids: Mapping[str, int] = {}
    """By name, as the accounting daemon has them."""
    reserved: tuple[DbReservation, ...] = ()
    """The rows that it has of reservations which are not over."""
    scripts: Mapping[int, bytes] = {}
    environments: Mapping[int, tuple[bytes, ...]] = {}
    """`NAME=value` each."""
    saved: Saved = {}
    """What slurmctld keeps of jobs that no request tells."""
    kept: Kept | None = None
    """SuspendExcNodes and its kin, of a release in which they can be changed at run time."""
    defers_scripts: bool = False
    """PrologFlags=DeferBatch: it sends a job's script when the Prolog of each node is over."""

    def records(self) -> Iterator[Record]:
        """All that are in it."""
        for some in (self.jobs, self.nodes, self.partitions, self.steps, self.reservations, self.triggers):
            yield from some
        yield from (*self.crontabs.values(), *self.saved.values())
        if self.usage is not None:
            yield self.usage
