"""What sdiag says of reports that wait: sites watch that number, and wait for 0 before they take a controller away."""

import pytest

from flurm.accounting.outbox import LOT, Outbox
from flurm.accounting.reports import Own
from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.slurm
@pytest.mark.skipif(why_not("22.05") is not None, reason=str(why_not("22.05")))
def test_sdiag_counts_the_reports_that_wait_for_the_daemon():
    with Office(Cast("flurmdbd", controller="flurm"), nodes=("n1",)) as office:
        office.does("sacctmgr -i shutdown; while [ -e /mnt/cluster/dbd.pid ]; do sleep 0.1; done")
        office.does("for _ in 1 2 3; do srun true; done; sdiag --reset; scontrol update partition=debug maxtime=30")
        assert int(office.does("sdiag | sed -n 's/DBD Agent queue size: //p'")) >= 6
        office.start_keeper("flurmdbd")
        office.until("sdiag | grep -q 'DBD Agent queue size: 0'", timeout_s=20)  # the audit trail is not for it
        assert office.does("sacct -nXP -o jobname").split() == ["true"] * 3


def test_reports_count_in_memory_and_in_files_until_they_are_taken(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.accounting.reports.encode", lambda told: bytes(len(told)))
    monkeypatch.setattr("flurm.accounting.reports.decode", lambda data: [(Own.DEED, None)] * len(data))
    outbox = Outbox(tmp_path)
    for index, count in enumerate((LOT, 3), 1):
        outbox.add(index, 0, [(Own.DEED, None)] * count)
    assert outbox.backlog == LOT + 3
    outbox.save()
    assert outbox.backlog == LOT + 3

    after_a_restart = Outbox(tmp_path)
    assert after_a_restart.backlog == 2
    (number,) = after_a_restart.oldest()
    assert after_a_restart.backlog == LOT + 1
    after_a_restart.taken(number)
    assert after_a_restart.backlog == 1
