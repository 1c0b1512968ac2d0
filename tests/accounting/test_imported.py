"""What the history hears of otherwise than when it was made: scripts, environments, reservations."""

from collections import Counter
from types import SimpleNamespace

import pytest

from flurm.accounting.chronicle import reports_of
from flurm.accounting.importing.registry import registry_of
from flurm.accounting.reports import Own
from flurm.bridge.importing.reservations import FIRST_ID
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.core.watching import watched
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocFlag
from protocol.messages import DbdJobStart, DbReservation, ReservationInfo
from tests.bridge.importing import ENVIRONMENT, NOW_S, SCRIPT, configured, taken, waiting

BOTH = [SCRIPT, b"\n".join([*ENVIRONMENT, b""])]
FOUND = taken([waiting(70000), waiting(70001)])


def storing(keeper: str) -> Cluster:
    return FOUND.cluster.with_(
        accounting=FOUND.cluster.accounting.with_(keeper=keeper, stored=("job_script", "job_env"))
    )


def texts_after_the_starts(cluster: Cluster, command: c.AnyCommand) -> list[bytes]:
    """slurmdbd takes a text only where a job's record has named it before."""
    told = list(reports_of(watched(cluster, command), FOUND.blobs.__getitem__))
    last = max(place for place, (kind, _) in enumerate(told) if kind == Dbd.DBD_JOB_START)
    return [each.content for kind, each in told[last:] if kind == Own.TEXT]


def test_an_imported_job_tells_them_with_its_record():
    hold = c.UpdateJob(0, Target(70000), priority=0, now_s=NOW_S + 5)
    assert texts_after_the_starts(storing("daemon"), hold) == BOTH


def test_a_cluster_that_begins_to_keep_accounts_tells_each_of_them_once():
    command = configured(FOUND.cluster).with_(accounting=storing("controllers").accounting)
    assert texts_after_the_starts(storing("nobody"), command) == BOTH


def test_a_reservation_goes_on_in_its_last_row_of_the_history():
    times = {"start_time": NOW_S - 100, "end_time": NOW_S + 100}
    rows = [
        DbReservation(id=number, name=name, time_start=start_s, time_end=NOW_S + 100)
        for number, name, start_s in ((4, "r", NOW_S - 100), (7, "r", NOW_S - 50), (8, "other", NOW_S - 10))
    ]
    cluster = taken(reservations=[ReservationInfo(name="r", node_list="n1", **times)], reserved=rows).cluster
    known = cluster.reservations["r"]
    assert (known.id, known.changed_s, cluster.next_reservation) == (7, NOW_S - 50, FIRST_ID + 1)


def test_records_that_slurmctld_has_not_delivered_are_told_as_lost():
    (note,) = taken(unreported=16).left
    assert "16 records that it has not sent to slurmdbd" in note.text


def test_a_command_line_that_the_import_was_not_told_stays_in_the_history(ledger):
    for serial, line in enumerate(("sbatch job.sh", None), 1):
        told = DbdJobStart(job_id=9, submit_time=5, eligible_time=5, submit_line=line)
        ledger.books.outbox.keep("cluster", serial, [(Dbd.DBD_JOB_START, told)])
    assert [each.submit_line for each in ledger.sacct()] == ["sbatch job.sh"]


@pytest.mark.parametrize("flagged", [{"acct"}, {"c_assoc"}, {"acct", "c_assoc"}])
def test_an_account_whose_users_coordinate_it_no_more_is_named(flagged):
    site = dict.fromkeys(("control_host", "federation", "features"), "")
    site |= dict.fromkeys(("control_port", "rpc_version", "classification", "fed_id", "fed_state"), 0)
    place = dict.fromkeys(("user", "partition", "parent_acct", "qos", "delta_qos"), "")
    tables = {
        "cluster": site | {"name": "c"},
        "acct": {"name": "lab", "description": "", "organization": ""},
        "c_assoc": place | {"acct": "lab", "id_assoc": 2, "is_def": 0},
    }

    def rows(name):
        return (
            [tables[name] | {"deleted": 0, "flags": AssocFlag.USER_COORD * (name in flagged)}] if name in tables else []
        )

    source = SimpleNamespace(rows=rows, has=tables.__contains__, left=Counter())
    registry_of(source, lambda name: None)
    assert +source.left == {"flag UsersAreCoords of account lab": 1}
