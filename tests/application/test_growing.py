"""One controller that is to become several."""

import shutil
import threading

import pytest

from actors.names import CONSENSUS
from actors.net.foreign_log import End, differs
from actors.net.members import Members, Refused
from flurm.accounting.history import schema
from flurm.application import Application, StartFailed
from flurm.cli.common import alone as cluster_of_one
from flurm.config import load
from flurm.console.backups import Backups
from flurm.console.consensus import Consensus
from flurm.otp import CallTimeout
from flurm.raft.events import ChangeMembership
from flurm.storage import backup
from tests.application.controllers import running, until
from tests.application.three import NAMES, Three
from tests.thorough import thorough_only


def test_one_without_a_certificate_takes_nobody_in_and_says_what_it_lacks(tmp_path):
    with running(tmp_path) as alone:
        with pytest.raises(Refused, match="without a certificate"):
            Members(alone.system).add("c2", "127.0.0.2:1")
        assert alone.system.env.published.members.members == {alone.config.member_name}


@thorough_only
def test_one_whose_log_names_another_whom_it_cannot_talk_to_starts_all_the_same(tmp_path):
    with running(tmp_path) as alone:
        name, published = alone.config.member_name, alone.system.env.published
        addition = ChangeMembership((name, "c2"), (), alone.config.members() | {"c2": "127.0.0.2:1"})
        with pytest.raises(CallTimeout):
            alone.system.call(CONSENSUS, addition, 0.1)
        until(lambda: "c2" in published.members.members)
    with running(tmp_path) as again:
        assert len(Consensus(again.system).cluster_status()["members"]) == 2
        assert Members(again.system).remove("c2") == "c2"


@thorough_only
def test_one_that_has_run_alone_grows_with_its_jobs_also_where_it_has_moved_meanwhile(tmp_path):
    three = Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100)
    started = []

    def start(name, *known, **settings):
        for each in (tmp_path / name / "state/tls").iterdir():
            each.unlink()
        path = three.prepare(name, known, **settings)
        started.append(Application(load(path), path))
        started[-1].start()
        return Members(started[-1].system)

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
        until(lambda: job in started[-1].system.env.published.cluster.jobs)
    finally:
        for each in started:
            each.stop()


@thorough_only
@pytest.mark.parametrize("has_snapshot", [False, True], ids=["with its log alone", "with a snapshot"])
def test_one_that_is_told_of_the_others_before_they_are_added_gets_two_that_can_lead(tmp_path, has_snapshot):
    three = Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100)

    def start(name, *known, **settings):
        shutil.rmtree(tmp_path / name / "state/tls")
        path = three.prepare(name, known, **settings)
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
        until(lambda: three.controllers["c1"].system.env.published.in_charge)
        with pytest.raises(Refused, match="c2 is already a member"):
            Members(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        until(lambda: all(each.system.env.published.members.voters == NAMES for each in three.controllers.values()))
        three.controllers["c1"].stop()
        until(lambda: three.leader("c2") in ("c2", "c3"))
        until(lambda: job in three.controllers["c2"].system.env.published.cluster.jobs)
    finally:
        three.__exit__()


@thorough_only
def test_one_whose_addition_was_interrupted_is_not_said_to_be_removed_while_it_is_there(tmp_path, monkeypatch):
    with Three(tmp_path, raft_election_timeout=[600, 1200], raft_heartbeat_interval=100) as three:
        system = three.controllers["c1"].system
        published = system.env.published
        addition = ChangeMembership(("c1", "c2", "c3", "c4"), (), {"c4": "127.0.0.4:1"})
        with pytest.raises(CallTimeout):
            system.call(CONSENSUS, addition, 0.1)
        until(lambda: "c4" in published.members.members)
        monkeypatch.setattr("actors.net.members.PATIENCE_S", 0.5)
        with pytest.raises(Refused, match="another membership change"):
            Members(system).remove("c4")


@thorough_only
@pytest.mark.parametrize("jobs_since", [0, 20])
def test_one_that_has_kept_its_state_is_not_added_to_a_restored_cluster(tmp_path, jobs_since):
    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first = three.controllers["c1"]
        Backups(first.system).create(str(tmp_path / "backup"))
        for _ in range(5):
            three.client("c1").submit("forgotten", priority=0)
        for each in three.controllers.values():
            each.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        three.start_again("c1")
        three.start_again("c2")
        three.controllers["c1"].await_service()
        jobs = {three.client("c1").submit("true", priority=0) for _ in range(jobs_since)}
        members = Members(three.controllers["c1"].system)
        with pytest.raises(Refused, match="c2 has the state of a different cluster"):
            members.add("c2", three.raft_address("c2"))
        three.controllers["c2"].stop()
        for part in ("raft", "snapshots", "blobs"):
            shutil.rmtree(tmp_path / "c2/state" / part)
        three.start_again("c2")
        members.add("c2", three.raft_address("c2"))
        until(lambda: three.applied("c2") >= three.applied("c1"))
        assert set(three.controllers["c2"].system.env.published.cluster.jobs) == jobs


@thorough_only
@pytest.mark.parametrize("leader", ["c1", "c4"], ids=["it knows the leader", "it knows another member"])
def test_nor_is_one_that_is_started_after_it_was_asked_for(tmp_path, leader):
    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first = three.controllers["c1"]
        Backups(first.system).create(str(tmp_path / "backup"))
        for _ in range(20):
            three.client("c1").submit("forgotten", priority=0)
        for each in three.controllers.values():
            each.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        three.start_again("c1")
        three.controllers["c1"].await_service()
        three.newcomer("c4", "127.0.0.4", known=["c1"]).start()
        members = Members(three.controllers["c1"].system)
        members.add("c4", three.raft_address("c4"))
        members.transfer(leader)
        starting = threading.Timer(1, three.start_again, ["c2"])
        starting.start()
        try:
            with pytest.raises(Refused, match="c2 has the state of a different cluster"):
                members.add("c2", three.raft_address("c2"))
        finally:
            starting.join()


@thorough_only
def test_one_that_is_added_again_after_a_restore_ends_in_its_history_the_jobs_that_are_lost(tmp_path):
    def unfinished(name):
        with three.controllers[name].system.env.accounts.books.current().reading() as connection:
            return {row.jobid for row in connection.execute(schema.jobs.select()) if row.end == schema.NEVER}

    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        first, kept = three.controllers["c1"], three.client("c1").submit("true", priority=0)
        Backups(first.system).create(str(tmp_path / "backup"))
        lost = three.client("c1").submit("true", priority=0)
        until(lambda: unfinished("c2") == {kept, lost})
        for each in three.controllers.values():
            each.stop()
        backup.restore(tmp_path / "backup", tmp_path / "c1/state", True, cluster_of_one(first.config))
        for part in ("raft", "snapshots", "blobs"):
            shutil.rmtree(tmp_path / "c2/state" / part)
        three.start_again("c1")
        three.start_again("c2")
        three.controllers["c1"].await_service()
        Members(three.controllers["c1"].system).add("c2", three.raft_address("c2"))
        until(lambda: unfinished("c1") == unfinished("c2") == {kept})


@thorough_only
def test_one_of_three_that_is_started_as_the_only_one_says_how_to_go_on_alone(tmp_path):
    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        job = three.client("c1").submit("true", priority=0)
        Members(three.controllers["c1"].system).remove("c3")
    path, state = three.controllers["c1"].config_path, tmp_path / "c1/state"
    path.write_text(path.read_text().partition("controllers =")[0])
    shutil.rmtree(state / "tls")
    with pytest.raises(StartFailed, match=r"a cluster of c1, c2\..*flurm backup restore"):
        Application(load(path), path).start()
    backup.create_from(state, tmp_path / "backup", "three")
    backup.restore(tmp_path / "backup", state, True, cluster_of_one(load(path)))
    three.start_again("c1")
    try:
        assert job in three.controllers["c1"].system.env.published.cluster.jobs
    finally:
        three.controllers["c1"].stop()


@pytest.mark.parametrize(
    ("theirs", "is_foreign"),
    [
        pytest.param(End(6, {5: (1, 50), 6: (1, 60)}, 0), False, id="is behind"),
        pytest.param(End(7, {6: (1, 60), 7: (1, 1)}, 0), False, id="fell with an entry under way"),
        pytest.param(End(9, {6: (1, 60), 7: (1, 1), 8: (1, 2), 9: (1, 3)}, 6), False, id="and with many"),
        pytest.param(End(7, {6: (1, 60), 7: (1, 1)}, 7), True, id="has gone by that entry"),
        pytest.param(End(7, {6: (1, 60), 7: (2, 1)}, 0), True, id="has another entry of the same term"),
        pytest.param(End(7, {4: (1, 40), 5: (1, 1), 6: (1, 2), 7: (1, 3)}, 0), True, id="has no entry in common"),
        pytest.param(End(9, {8: (2, 80), 9: (2, 1)}, 0), True, id="is ahead of the leader"),
    ],
)
def test_a_log_is_not_foreign_for_an_end_that_has_never_counted(theirs, is_foreign):
    assert differs(theirs, End(8, {5: (1, 50), 6: (1, 60), 7: (2, 70), 8: (2, 80)})) == is_foreign
