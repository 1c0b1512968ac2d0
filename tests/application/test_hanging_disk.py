"""A leader whose disk neither stores nor fails."""

import threading

import pytest

from actors.handing_over import HANGS_S, Hanging
from flurm.raft.records import MemberStatus, Role, Status
from tests.application.controllers import until
from tests.application.three import Three
from tests.thorough import thorough_only


def leader(stored: int, *others: int) -> Status:
    progress = {f"c{number}": MemberStatus(match, match + 1, "replicate", 0) for number, match in enumerate(others, 2)}
    return Status("c1", Role.LEADER, 1, "c1", frozenset({"c1", *progress}), stored, 9, stored, 1, progress=progress)


@pytest.mark.parametrize(
    ("first", "then", "goes"),
    [
        pytest.param(leader(5, 9, 9), leader(5, 9, 9), True, id="hangs"),
        pytest.param(leader(5, 9, 9), leader(6, 9, 9), False, id="is slow"),
        pytest.param(leader(5, 5, 5), leader(5, 9, 9), False, id="was idle"),
        pytest.param(leader(5, 9, 5), leader(5, 9, 5), False, id="is needed for a majority"),
        pytest.param(leader(5), leader(5), False, id="is alone"),
    ],
)
def test_a_leader_goes_where_its_disk_keeps_the_others_waiting(first, then, goes):
    hanging = Hanging()
    assert not hanging.is_reason_to_go(first, 100.0)
    assert hanging.is_reason_to_go(then, 100.0 + HANGS_S) == goes


@thorough_only
def test_a_job_is_taken_while_the_disk_of_the_one_that_led_hangs(tmp_path, monkeypatch):
    with Three(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        segments, thawed = three.controllers["c1"].store.segments, threading.Event()
        replace = segments.replace
        monkeypatch.setattr(segments, "replace", lambda *given, **more: thawed.wait() and replace(*given, **more))
        try:
            assert three.client("c2").submit("true", priority=0) > 0
            assert three.leader("c2") != "c1"
        finally:
            thawed.set()
        until(lambda: three.applied("c1") == three.applied("c2"))
