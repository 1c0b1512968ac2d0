"""A removal that would leave the controllers without a majority."""

import pytest

from actors.net.members import Members, Refused, check_those_left
from flurm.raft.records import MemberStatus, Role, Status
from tests.application.controllers import until
from tests.application.three import Three
from tests.thorough import thorough_only


def leader(**silent_ms: int) -> Status:
    progress = {name: MemberStatus(9, 10, "replicate", ms) for name, ms in silent_ms.items()}
    return Status("c1", Role.LEADER, 1, "c1", frozenset({"c1", *progress}), 9, 9, 9, 1, progress=progress)


@pytest.mark.parametrize("left", [("c1", "c3"), ("c2", "c3"), ("c1", "c2", "c3", "c4")])
def test_half_of_those_left_are_too_few(left):
    with pytest.raises(Refused, match="start or remove c3"):
        check_those_left(left, leader(c2=0, c3=5000, c4=5000, c5=0), 300)


@pytest.mark.parametrize("left", [("c1",), ("c1", "c2"), ("c1", "c2", "c3")])
def test_most_of_those_left_are_enough(left):
    check_those_left(left, leader(c2=0, c3=5000, c4=0), 300)


@thorough_only
def test_a_living_controller_is_not_removed_in_the_place_of_the_dead_one(tmp_path):
    with Three(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        three.controllers.pop("c3").stop()
        members = Members(three.controllers["c1"].system)
        until(lambda: members.status().progress["c3"].silent_ms > 1200)
        with pytest.raises(Refused, match="start or remove c3"):
            members.remove("c2")
        assert members.remove("c3") == "c3"
