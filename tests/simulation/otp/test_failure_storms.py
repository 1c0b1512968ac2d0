"""Tests that the supervision tree is consistent after overlapping random failures, in any order."""

import pytest
from structlog.testing import capture_logs

from tests.support.otp.failure_storms import storm
from tests.thorough import THOROUGH

SEEDS = range(500 if THOROUGH else 15)


@pytest.mark.parametrize("seed", SEEDS)
def test_storm_leaves_no_orphaned_lost_or_half_started_process(seed):
    with capture_logs():
        system, _history = storm(seed)
        processes = {process.pid: process for process in system.processes()}
        known = set(processes) - {root.pid for root in system.roots}
        listed = set()
        for process in processes.values():
            assert process.status == "running" and not process.pending and process.mailbox == 0
            assert all(other.pid in processes and process in other.links for other in process.links)
            if hasattr(process.state, "children"):
                pids = [pid for _id, pid, _kind in system.which_children(process.pid)]
                assert "restarting" not in pids
                listed.update(pid for pid in pids if pid is not None)
                for pid in listed & set(pids):
                    assert processes[pid].parent is process
        assert listed == known
        system.stop()
        assert system.processes() == []


def test_same_seed_gives_same_history():
    with capture_logs():
        assert storm(3)[1] == storm(3)[1]
        assert storm(3)[1] != storm(4)[1]
