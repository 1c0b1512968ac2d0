"""Removal of a member is rejected if it would leave the controllers without a majority."""

import pytest

from flurm.controller.ha.membership import Membership, MembershipChangeError, check_remaining_quorum
from flurm.raft.records import MemberStatus, Role, Status
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def leader_status(**silent_ms: int) -> Status:
    progress = {name: MemberStatus(9, 10, "replicate", ms) for name, ms in silent_ms.items()}
    return Status("c1", Role.LEADER, 1, "c1", frozenset({"c1", *progress}), 9, 9, 9, 1, progress=progress)


@pytest.mark.parametrize("remaining", [("c1", "c3"), ("c2", "c3"), ("c1", "c2", "c3", "c4")])
def test_removal_is_rejected_if_only_half_of_remaining_members_respond(remaining):
    with pytest.raises(MembershipChangeError, match="start or remove c3"):
        check_remaining_quorum(remaining, leader_status(c2=0, c3=5000, c4=5000, c5=0), 300)


@pytest.mark.parametrize("remaining", [("c1",), ("c1", "c2"), ("c1", "c2", "c3")])
def test_removal_is_allowed_if_majority_of_remaining_members_responds(remaining):
    check_remaining_quorum(remaining, leader_status(c2=0, c3=5000, c4=0), 300)


@thorough_only
def test_live_member_cannot_be_removed_while_another_is_down(tmp_path):
    with ThreeControllers(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        three.controllers.pop("c3").stop()
        members = Membership(three.controllers["c1"].system)
        wait_until(lambda: members.status().progress["c3"].silent_ms > 1200)
        with pytest.raises(MembershipChangeError, match="start or remove c3"):
            members.remove("c2")
        assert members.remove("c3") == "c3"
