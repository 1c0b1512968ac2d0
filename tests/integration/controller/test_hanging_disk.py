"""A leader whose disk writes hang without failing."""

import threading

import pytest

from flurm.controller.ha.step_down import DISK_STALL_THRESHOLD_S, DiskStallDetector
from flurm.raft.records import MemberStatus, Role, Status
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def leader_status(stored: int, *follower_indexes: int) -> Status:
    progress = {
        f"c{number}": MemberStatus(match, match + 1, "replicate", 0) for number, match in enumerate(follower_indexes, 2)
    }
    return Status("c1", Role.LEADER, 1, "c1", frozenset({"c1", *progress}), stored, 9, stored, 1, progress=progress)


@pytest.mark.parametrize(
    ("before", "after", "steps_down"),
    [
        pytest.param(leader_status(5, 9, 9), leader_status(5, 9, 9), True, id="hangs"),
        pytest.param(leader_status(5, 9, 9), leader_status(6, 9, 9), False, id="is slow"),
        pytest.param(leader_status(5, 5, 5), leader_status(5, 9, 9), False, id="was idle"),
        pytest.param(leader_status(5, 9, 5), leader_status(5, 9, 5), False, id="is needed for a majority"),
        pytest.param(leader_status(5), leader_status(5), False, id="is alone"),
    ],
)
def test_leader_steps_down_when_its_hung_disk_blocks_followers(before, after, steps_down):
    detector = DiskStallDetector()
    assert not detector.should_step_down(before, 100.0)
    assert detector.should_step_down(after, 100.0 + DISK_STALL_THRESHOLD_S) == steps_down


@thorough_only
def test_submission_succeeds_while_old_leader_disk_hangs(tmp_path, monkeypatch):
    with ThreeControllers(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        segments, unblocked = three.controllers["c1"].store.segments, threading.Event()
        replace = segments.replace
        monkeypatch.setattr(segments, "replace", lambda *args, **kwargs: unblocked.wait() and replace(*args, **kwargs))
        try:
            assert three.client("c2").submit("true", priority=0) > 0
            assert three.leader("c2") != "c1"
        finally:
            unblocked.set()
        wait_until(lambda: three.applied_index("c1") == three.applied_index("c2"))
