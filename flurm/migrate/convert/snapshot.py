"""The raw data fetched from slurmctld, and the notes of the import report."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from flurm.core.records.power import SuspendExclusions
from flurm.migrate.convert.job_state_file import SavedJobs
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


class ImportNote(NamedTuple):
    """A report entry about something that was not imported, or was imported with differences.

    The field names are keys in the JSON output of `flurm import`.
    """

    about: str
    """For example `job 12`, `node n1`, `partition debug` or `reservation maint`."""
    text: str

    def __str__(self) -> str:
        """Format the note as a line of the import report, such as `job 12: text`."""
        return f"{self.about}: {self.text}"


def format_backlog_warning(queue_size: int) -> str:
    """Return the warning about accounting records that slurmctld has not sent to slurmdbd."""
    return (
        f"slurmctld has {queue_size} records that it has not sent to slurmdbd, so sacct would miss those jobs; keep "
        "slurmdbd running until `sdiag` shows a DBD Agent queue size of 0"
    )


class SlurmSnapshot(msgspec.Struct, frozen=True):
    """All data fetched from a running slurmctld for an import.

    `environments` and `saved` come from its StateSaveLocation; `tres_ids` and `db_reservations` come from slurmdbd.
    Scripts and environments are keyed by job ID, or by the array job ID for an array.
    """

    version: int
    """The protocol version of the responses."""
    fetched_s: int
    cluster_name: str
    release: str
    next_job_id: int
    """0 if it was not reported."""
    jobs: tuple[JobInfo, ...] = ()
    nodes: tuple[NodeInfo, ...] = ()
    partitions: tuple[PartitionInfo, ...] = ()
    steps: tuple[StepInfo, ...] = ()
    reservations: tuple[ReservationInfo, ...] = ()
    triggers: tuple[Trigger, ...] = ()
    crontabs: Mapping[int, CrontabResponse] = {}
    """Crontabs by uid."""
    usage: AssocMgrInfoResponse | None = None
    dbd_queue_size: int = 0
    """The number of records that slurmctld had yet to send to slurmdbd."""
    tres_ids: Mapping[str, int] = {}
    """slurmdbd's TRES IDs, by name."""
    db_reservations: tuple[DbReservation, ...] = ()
    """slurmdbd's rows for reservations that have not ended."""
    scripts: Mapping[int, bytes] = {}
    environments: Mapping[int, tuple[bytes, ...]] = {}
    """Each entry has the form `NAME=value`."""
    saved: SavedJobs = {}
    """Job records from the `job_state` file, with details that no RPC reports."""
    suspend_exclusions: SuspendExclusions | None = None
    """The SuspendExc* settings, if this Slurm version can change them at run time."""
    defers_scripts: bool = False
    """PrologFlags=DeferBatch: slurmctld sends a job's script only after the Prolog has ended on all nodes."""

    def records(self) -> Iterator[Record]:
        """Yield all wire records that came from slurmctld."""
        for table in (self.jobs, self.nodes, self.partitions, self.steps, self.reservations, self.triggers):
            yield from table
        yield from (*self.crontabs.values(), *self.saved.values())
        if self.usage is not None:
            yield self.usage
