"""Growing a single controller into a multi-controller cluster."""

import shutil
import threading

import pytest

from flurm.accounting.history import schema
from flurm.app.application import Application, StartupError
from flurm.cli.common import single_member_configuration as cluster_of_one
from flurm.config import load
from flurm.console.backups import Backups
from flurm.console.consensus import Consensus
from flurm.controller.ha.foreign_log import LogTail, logs_conflict
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.controller.names import CONSENSUS
from flurm.otp import CallTimeout
from flurm.raft.events import ChangeMembership
from flurm.storage import backup
from tests.support.controller.in_process import running_controller
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def test_controller_without_certificate_rejects_new_members(tmp_path):
    with running_controller(tmp_path) as single:
        with pytest.raises(MembershipChangeError, match="without a certificate"):
            Membership(single.system).add("c2", "127.0.0.2:1")
        assert single.system.env.published.members.members == {single.config.member_name}


@thorough_only
def test_controller_starts_when_its_log_names_unreachable_member(tmp_path):
    with running_controller(tmp_path) as single:
        name, published = single.config.member_name, single.system.env.published
        addition = ChangeMembership((name, "c2"), (), single.config.members() | {"c2": "127.0.0.2:1"})
        with pytest.raises(CallTimeout):
            single.system.call(CONSENSUS, addition, 0.1)
        wait_until(lambda: "c2" in published.members.members)
    with running_controller(tmp_path) as restarted:
        assert len(Consensus(restarted.system).cluster_status()["members"]) == 2
        assert Membership(restarted.system).remove("c2") == "c2"


@thorough_only
def test_single_controller_grows_with_its_jobs_after_address_change(tmp_path):
    three = ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100)
    started = []

    def start(name, *members, **settings):
        for tls_file in (tmp_path / name / "state/tls").iterdir():
            tls_file.unlink()
        path = three.prepare(name, members, **settings)
        started.append(Application(load(path), path))
        started[-1].start()
        return Membership(started[-1].system)

    try:
        first = start("c1", "c1")
        job = three.client("c1").submit("true", priority=0)
        start("c2", "c1", "c2", raft_bootstrap=False)
        first.remove(first.add("c2", three.raft_address("c2")))
        while started:
            started.pop().stop()
        three.hosts["c1"] = "127.0.0.11"
        first = start("c1", "c1")
        start("c3", "c1", "c3", raft_bootstrap=False)
        first.add("c3", three.raft_address("c3"))
        wait_until(lambda: job in started[-1].system.env.published.cluster.jobs)
    finally:
        for controller in started:
            controller.stop()


@thorough_only
@pytest.mark.parametrize("has_snapshot", [False, True], ids=["with its log alone", "with a snapshot"])
def test_members_configured_before_being_added_can_become_leader(tmp_path, has_snapshot):
    three = ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100)

    def start(name, *members, **settings):
        shutil.rmtree(tmp_path / name / "state/tls")
        path = three.prepare(name, members, **settings)
        three.controllers[name] = Application(load(path), path)
        three.controllers[name].start()

    try:
        start("c1", "c1")
        job = three.client("c1").submit("true", priority=0)
        Backups(three.controllers["c1"].system).create(str(tmp_path / "backup"))
        three.controllers["c1"].stop()
        if has_snapshot:
            backup.restore(tmp_path / "backup", tmp_path / "c1/state", True)
        start("c1", *NAMES)
        for name in ("c2", "c3"):
            start(name, *NAMES, raft_bootstrap=False)
        wait_until(lambda: three.controllers["c1"].system.env.published.is_active_leader)
        with pytest.raises(MembershipChangeError, match="c2 is already a member"):
            Membership(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        wait_until(
            lambda: all(
                controller.system.env.published.members.voters == NAMES for controller in three.controllers.values()
            )
        )
        three.controllers["c1"].stop()
        wait_until(lambda: three.leader("c2") in ("c2", "c3"))
        wait_until(lambda: job in three.controllers["c2"].system.env.published.cluster.jobs)
    finally:
        three.__exit__()


@thorough_only
def test_remove_fails_while_interrupted_addition_is_pending(tmp_path, monkeypatch):
    with ThreeControllers(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        system = three.controllers["c1"].system
        published = system.env.published
        addition = ChangeMembership(("c1", "c2", "c3", "c4"), (), {"c4": "127.0.0.4:1"})
        with pytest.raises(CallTimeout):
            system.call(CONSENSUS, addition, 0.1)
        wait_until(lambda: "c4" in published.members.members)
        monkeypatch.setattr("flurm.controller.ha.membership.TIMEOUT_S", 0.5)
        with pytest.raises(MembershipChangeError, match="another membership change"):
            Membership(system).remove("c4")


@thorough_only
@pytest.mark.parametrize("jobs_since", [0, 20])
def test_member_with_old_state_cannot_join_restored_cluster(tmp_path, jobs_since):
    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first = three.controllers["c1"]
        Backups(first.system).create(str(tmp_path / "backup"))
        for _ in range(5):
            three.client("c1").submit("forgotten", priority=0)
        for controller in three.controllers.values():
            controller.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        three.start_again("c1")
        three.start_again("c2")
        three.controllers["c1"].await_service()
        jobs = {three.client("c1").submit("true", priority=0) for _ in range(jobs_since)}
        members = Membership(three.controllers["c1"].system)
        with pytest.raises(MembershipChangeError, match="c2 has the state of a different cluster"):
            members.add("c2", three.raft_address("c2"))
        three.controllers["c2"].stop()
        for subdir in ("raft", "snapshots", "blobs"):
            shutil.rmtree(tmp_path / "c2/state" / subdir)
        three.start_again("c2")
        members.add("c2", three.raft_address("c2"))
        wait_until(lambda: three.applied_index("c2") >= three.applied_index("c1"))
        assert set(three.controllers["c2"].system.env.published.cluster.jobs) == jobs


@thorough_only
@pytest.mark.parametrize("leader", ["c1", "c4"], ids=["it knows the leader", "it knows another member"])
def test_member_with_old_state_is_rejected_when_started_during_add(tmp_path, leader):
    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first = three.controllers["c1"]
        Backups(first.system).create(str(tmp_path / "backup"))
        for _ in range(20):
            three.client("c1").submit("forgotten", priority=0)
        for controller in three.controllers.values():
            controller.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        three.start_again("c1")
        three.controllers["c1"].await_service()
        three.make_new_member("c4", "127.0.0.4", members=["c1"]).start()
        members = Membership(three.controllers["c1"].system)
        members.add("c4", three.raft_address("c4"))
        members.transfer(leader)
        delayed_start = threading.Timer(1, three.start_again, ["c2"])
        delayed_start.start()
        try:
            with pytest.raises(MembershipChangeError, match="c2 has the state of a different cluster"):
                members.add("c2", three.raft_address("c2"))
        finally:
            delayed_start.join()


@thorough_only
def test_member_readded_after_restore_closes_lost_jobs_in_history(tmp_path):
    def unfinished_jobs(name):
        with three.controllers[name].system.env.accounts.store.flushed_database().reading() as connection:
            return {row.jobid for row in connection.execute(schema.jobs.select()) if row.end == schema.NEVER}

    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first, restored = three.controllers["c1"], three.client("c1").submit("true", priority=0)
        Backups(first.system).create(str(tmp_path / "backup"))
        lost = three.client("c1").submit("true", priority=0)
        wait_until(lambda: unfinished_jobs("c2") == {restored, lost})
        for controller in three.controllers.values():
            controller.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        for subdir in ("raft", "snapshots", "blobs"):
            shutil.rmtree(tmp_path / "c2/state" / subdir)
        three.start_again("c1")
        three.start_again("c2")
        three.controllers["c1"].await_service()
        Membership(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        wait_until(lambda: unfinished_jobs("c1") == unfinished_jobs("c2") == {restored})


@thorough_only
def test_member_started_alone_explains_how_to_leave_cluster(tmp_path):
    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        job = three.client("c1").submit("true", priority=0)
        Membership(three.controllers["c1"].system).remove("c3")
    path, state = three.controllers["c1"].config_path, tmp_path / "c1/state"
    path.write_text(path.read_text().partition("controllers =")[0])
    shutil.rmtree(state / "tls")
    with pytest.raises(StartupError, match=r"a cluster of c1, c2\..*flurm backup restore"):
        Application(load(path), path).start()
    backup.create_offline(state, tmp_path / "backup", "three")
    backup.restore(tmp_path / "backup", state, True, cluster_of_one(load(path)))
    three.start_again("c1")
    try:
        assert job in three.controllers["c1"].system.env.published.cluster.jobs
    finally:
        three.controllers["c1"].stop()


@pytest.mark.parametrize(
    ("peer_tail", "is_foreign"),
    [
        pytest.param(LogTail(6, {5: (1, 50), 6: (1, 60)}, 0), False, id="is behind"),
        pytest.param(LogTail(7, {6: (1, 60), 7: (1, 1)}, 0), False, id="fell with an entry under way"),
        pytest.param(LogTail(9, {6: (1, 60), 7: (1, 1), 8: (1, 2), 9: (1, 3)}, 6), False, id="and with many"),
        pytest.param(LogTail(7, {6: (1, 60), 7: (1, 1)}, 7), True, id="has gone by that entry"),
        pytest.param(LogTail(7, {6: (1, 60), 7: (2, 1)}, 0), True, id="has another entry of the same term"),
        pytest.param(LogTail(7, {4: (1, 40), 5: (1, 1), 6: (1, 2), 7: (1, 3)}, 0), True, id="has no entry in common"),
        pytest.param(LogTail(9, {8: (2, 80), 9: (2, 1)}, 0), True, id="is ahead of the leader"),
    ],
)
def test_uncommitted_tail_does_not_make_log_foreign(peer_tail, is_foreign):
    assert logs_conflict(peer_tail, LogTail(8, {5: (1, 50), 6: (1, 60), 7: (2, 70), 8: (2, 80)})) == is_foreign
