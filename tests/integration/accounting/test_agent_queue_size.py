"""Tests of the DBD agent queue size in sdiag.

Sites monitor this number and wait for it to reach 0 before they remove a controller.
"""

import pytest

from flurm.accounting.event_types import FlurmEventType
from flurm.accounting.outbox import BATCH_SIZE, Outbox
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.slurm
@pytest.mark.skipif(accounting_skip_reason("22.05") is not None, reason=str(accounting_skip_reason("22.05")))
def test_sdiag_counts_events_queued_for_dbd():
    with AccountingSandbox(Deployment("flurmdbd", controller="flurm"), nodes=("n1",)) as sandbox:
        sandbox.check_output("sacctmgr -i shutdown; while [ -e /mnt/cluster/dbd.pid ]; do sleep 0.1; done")
        sandbox.check_output(
            "for _ in 1 2 3; do srun true; done; sdiag --reset; scontrol update partition=debug maxtime=30"
        )
        assert int(sandbox.check_output("sdiag | sed -n 's/DBD Agent queue size: //p'")) >= 6
        sandbox.start_dbd("flurmdbd")
        sandbox.wait_until("sdiag | grep -q 'DBD Agent queue size: 0'", timeout_s=20)  # Audit records do not count.
        assert sandbox.check_output("sacct -nXP -o jobname").split() == ["true"] * 3


def test_backlog_counts_events_in_memory_and_on_disk_until_delivered(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.accounting.event_types.encode_events", lambda events: bytes(len(events)))
    monkeypatch.setattr(
        "flurm.accounting.event_types.decode_events", lambda data: [(FlurmEventType.AUDIT, None)] * len(data)
    )
    outbox = Outbox(tmp_path)
    for index, count in enumerate((BATCH_SIZE, 3), 1):
        outbox.add(index, 0, [(FlurmEventType.AUDIT, None)] * count)
    assert outbox.backlog == BATCH_SIZE + 3
    outbox.save()
    assert outbox.backlog == BATCH_SIZE + 3

    restarted = Outbox(tmp_path)
    assert restarted.backlog == 2
    (number,) = restarted.oldest_batches()
    assert restarted.backlog == BATCH_SIZE + 1
    restarted.mark_delivered(number)
    assert restarted.backlog == 1


def test_advancing_the_queue_keeps_events_that_are_still_being_derived(tmp_path):
    outbox = Outbox(tmp_path)
    outbox.catch_up = lambda: outbox.add(1, 100, [(0, None)])
    outbox.advance_to(2)
    assert outbox.backlog == 1
