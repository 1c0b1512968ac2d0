"""Tests of scripts, environments and reservations that reach the history late, such as after an import."""

from collections import Counter
from types import SimpleNamespace

import pytest

from flurm.accounting.event_types import FlurmEventType
from flurm.accounting.events import events_for_change
from flurm.accounting.importing.registry import read_registry
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.migrate.convert.reservations import FIRST_ID
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocFlag
from protocol.messages import DbdJobStart, DbReservation, ReservationInfo
from tests.support.bridge.import_builders import (
    ENVIRONMENT,
    NOW_S,
    SCRIPT,
    make_configure_command,
    pending_job_info,
    run_import,
)

SCRIPT_AND_ENV = [SCRIPT, b"\n".join([*ENVIRONMENT, b""])]
IMPORTED = run_import([pending_job_info(70000), pending_job_info(70001)])


def cluster_storing_scripts(backend: str) -> Cluster:
    """Return the imported cluster, configured to store job scripts and environments in `backend`."""
    return IMPORTED.cluster.with_(
        accounting=IMPORTED.cluster.accounting.with_(backend=backend, stored=("job_script", "job_env"))
    )


def texts_after_job_starts(cluster: Cluster, command: c.AnyCommand) -> list[bytes]:
    """Return the scripts and environments that a command reports after its last job start event.

    slurmdbd accepts such a text only if a job record already refers to it.
    """
    events = list(events_for_change(apply_tracked(cluster, command), IMPORTED.blobs.__getitem__))
    last = max(index for index, (kind, _) in enumerate(events) if kind == Dbd.DBD_JOB_START)
    return [record.content for kind, record in events[last:] if kind == FlurmEventType.TEXT]


def test_imported_job_sends_script_and_environment_with_its_record():
    hold = c.UpdateJob(0, Target(70000), priority=0, now_s=NOW_S + 5)
    assert texts_after_job_starts(cluster_storing_scripts("daemon"), hold) == SCRIPT_AND_ENV


def test_enabling_accounting_sends_each_script_and_environment_once():
    command = make_configure_command(IMPORTED.cluster).with_(
        accounting=cluster_storing_scripts("controllers").accounting
    )
    assert texts_after_job_starts(cluster_storing_scripts("nobody"), command) == SCRIPT_AND_ENV


def test_imported_reservation_continues_its_last_history_row():
    times = {"start_time": NOW_S - 100, "end_time": NOW_S + 100}
    rows = [
        DbReservation(id=number, name=name, time_start=start_s, time_end=NOW_S + 100)
        for number, name, start_s in ((4, "r", NOW_S - 100), (7, "r", NOW_S - 50), (8, "other", NOW_S - 10))
    ]
    cluster = run_import(
        reservations=[ReservationInfo(name="r", node_list="n1", **times)], db_reservations=rows
    ).cluster
    reservation = cluster.reservations["r"]
    assert (reservation.id, reservation.changed_s, cluster.next_reservation) == (7, NOW_S - 50, FIRST_ID + 1)


def test_import_warns_about_records_that_slurmctld_has_not_sent():
    (note,) = run_import(dbd_queue_size=16).skipped
    assert "16 records that it has not sent to slurmdbd" in note.text


def test_submit_line_unknown_to_import_stays_in_history(harness):
    for serial, line in enumerate(("sbatch job.sh", None), 1):
        job_start = DbdJobStart(job_id=9, submit_time=5, eligible_time=5, submit_line=line)
        harness.store.outbox.add_durably("cluster", serial, [(Dbd.DBD_JOB_START, job_start)])
    assert [job.submit_line for job in harness.sacct()] == ["sbatch job.sh"]


@pytest.mark.parametrize("flagged", [{"acct"}, {"c_assoc"}, {"acct", "c_assoc"}])
def test_import_reports_dropped_users_are_coords_flag(flagged):
    cluster_row = dict.fromkeys(("control_host", "federation", "features"), "")
    cluster_row |= dict.fromkeys(("control_port", "rpc_version", "classification", "fed_id", "fed_state"), 0)
    assoc_row = dict.fromkeys(("user", "partition", "parent_acct", "qos", "delta_qos"), "")
    tables = {
        "cluster": cluster_row | {"name": "c"},
        "acct": {"name": "lab", "description": "", "organization": ""},
        "c_assoc": assoc_row | {"acct": "lab", "id_assoc": 2, "is_def": 0},
    }

    def rows(name):
        return (
            [tables[name] | {"deleted": 0, "flags": AssocFlag.USER_COORD * (name in flagged)}] if name in tables else []
        )

    source = SimpleNamespace(rows=rows, has_table=tables.__contains__, skipped=Counter())
    read_registry(source, lambda name: None)
    assert +source.skipped == {"flag UsersAreCoords of account lab": 1}
