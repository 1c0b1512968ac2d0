"""A controller that is to be added: whom it serves before, who may take it in, and what people are told."""

from __future__ import annotations

import threading
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from actors.net.members import Members, Refused
from flurm import tls
from flurm.cli import start
from flurm.cli.main import group
from flurm.console import backups
from flurm.raft.events import ChangeMembership
from tests.application.controllers import is_refused, until
from tests.application.three import Three
from tests.thorough import thorough_only


@pytest.fixture
def cluster(tmp_path):
    with Three(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        yield three


def refuses(cluster, name):
    return is_refused((cluster.hosts[name], cluster.port))


@thorough_only
def test_a_newcomer_refuses_clients_until_it_is_a_member_and_has_what_the_others_have(cluster):
    jobs = {cluster.client("c1").submit("true", priority=0) for _ in range(50)}
    cluster.newcomer("c4", "127.0.0.4").start()
    assert refuses(cluster, "c4")
    Members(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    until(lambda: not refuses(cluster, "c4"))
    assert cluster.client("c4").jobs().keys() == jobs


@thorough_only
def test_one_whose_addition_has_ended_with_its_leader_is_added_at_the_next_try(cluster):
    cluster.newcomer("c4", "127.0.0.4").start()
    system, address = cluster.controllers["c1"].system, cluster.raft_address("c4")
    system.call("flurm_consensus", ChangeMembership(("c1", "c2", "c3"), ("c4",), {"c4": address}), 10)
    until(lambda: system.env.published.members.learners == ("c4",))
    Members(system).add("c4", address)
    until(lambda: "c4" in system.env.published.members.voters and not system.env.published.members.learners)


@thorough_only
def test_a_controller_that_was_removed_refuses_clients_at_once(cluster):
    Members(cluster.controllers["c1"].system).remove("c2")
    until(lambda: refuses(cluster, "c2"), 3)
    assert cluster.client("c1").submit("true", priority=0)


@thorough_only
def test_a_newcomer_is_added_whichever_member_it_knows(cluster):
    cluster.newcomer("c4", "127.0.0.4", known=["c3"]).start()
    Members(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    cluster.newcomer("c5", "127.0.0.5", known=["c4"]).start()
    Members(cluster.controllers["c4"].system).add("c5", cluster.raft_address("c5"))
    until(lambda: not refuses(cluster, "c5"))
    until(lambda: cluster.leader("c5") == cluster.leader("c1") is not None)
    assert cluster.client("c5").submit("true", priority=0)


@thorough_only
def test_why_a_newcomer_that_knows_no_member_is_not_added_is_said_on_every_controller(cluster, monkeypatch):
    monkeypatch.setattr("actors.net.foreign_log.START_S", 0.5)
    cluster.hosts["c9"] = "127.0.0.9"
    cluster.newcomer("c4", "127.0.0.4", known=["c9"]).start()
    with pytest.raises(Refused, match=r"its `controllers` setting lists a running member \(c1, c2, c3\)"):
        Members(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    until(lambda: "c4" not in cluster.controllers["c2"].system.env.published.members.members)


@thorough_only
def test_a_newcomer_may_be_started_a_little_after_it_is_asked_for(cluster):
    starting = threading.Timer(1, cluster.newcomer("c4", "127.0.0.4").start)
    starting.start()
    try:
        assert Members(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4")) == "c4"
    finally:
        starting.join()


@thorough_only
def test_a_member_that_comes_back_finds_a_leader_that_was_added_while_it_was_away(cluster):
    cluster.controllers["c2"].stop()
    cluster.newcomer("c4", "127.0.0.4").start()
    members = Members(cluster.controllers["c1"].system)
    members.add("c4", cluster.raft_address("c4"))
    members.transfer("c4")
    cluster.start_again("c2")
    until(lambda: cluster.leader("c2") == "c4")
    until(lambda: not refuses(cluster, "c2"))


def flurm(words, path):
    return CliRunner().invoke(group, [*words.split(), "--config", str(path)])


@thorough_only
def test_start_says_what_a_controller_waits_for_and_leaves_it_waiting(cluster):
    path = cluster.newcomer("c4", "127.0.0.4").config_path
    addition = f"flurm cluster add c4 {cluster.raft_address('c4')}"
    started = flurm("start", path)
    try:
        assert started.exit_code == 0, started.output
        assert (
            "c4 is up" in started.output and "is waiting to be added" in started.output and addition in started.output
        )
        assert addition in flurm("status", path).output
        assert flurm(addition.removeprefix("flurm "), cluster.controllers["c3"].config_path).exit_code == 0
        until(lambda: flurm("status", path).exit_code == 0)
        assert "waiting" not in flurm("status", path).output
    finally:
        flurm("stop", path)


def test_start_of_the_first_of_several_says_that_the_others_are_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(start, "ELECTION_S", 0.5)
    path = Three(tmp_path).controllers["c1"].config_path
    started = flurm("start", path)
    try:
        assert started.exit_code == 0, started.output
        assert "is waiting for a majority of the controllers: start c2, c3, too" in started.output
    finally:
        flurm("stop", path)


def test_start_waits_for_a_controller_whose_disk_is_slow_and_says_so(tmp_path, monkeypatch, capsys):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    clock.sleep = lambda _: setattr(clock, "now_s", clock.now_s + 5)
    child = SimpleNamespace(process=SimpleNamespace(pid=7, poll=lambda: None))
    status = {"pid": 7, "status": "healthy", "waits_for": ""}
    monkeypatch.setattr(start, "time", clock)
    monkeypatch.setattr(start, "ask", lambda *_, **__: status | {"serves": clock.now_s > 150})
    assert start._up(None, child, tmp_path)["serves"]
    assert capsys.readouterr().err.count("still starting (pid 7)") == 1


@thorough_only
def test_a_controller_moves_to_another_address_with_its_disk(cluster):
    job = cluster.client("c1").submit("true", priority=0)
    cluster.controllers["c2"].stop()
    members = Members(cluster.controllers["c1"].system)
    members.remove("c2")
    cluster.hosts["c2"] = "127.0.0.12"
    path = cluster.controllers["c2"].config_path
    path.write_text(path.read_text().replace('"127.0.0.2"', '"127.0.0.12"'))
    cluster.start_again("c2")
    members.add("c2", cluster.raft_address("c2"))
    until(lambda: not refuses(cluster, "c2"))
    assert cluster.client("c2").jobs().keys() == {job}


@thorough_only
def test_whoever_starts_a_controller_hears_whether_it_serves(cluster):
    assert cluster.controllers["c1"].await_service() == ""
    cluster.controllers["c2"].stop()
    cluster.start_again("c2")
    assert cluster.controllers["c2"].await_service() == ""
    assert not refuses(cluster, "c2")
    newcomer = cluster.newcomer("c4", "127.0.0.4")
    newcomer.start()
    assert newcomer.await_service() == "to be added"


@thorough_only
def test_one_that_is_no_member_says_so_and_takes_no_backup(cluster, tmp_path):
    cluster.newcomer("c4", "127.0.0.4").start()
    Members(cluster.controllers["c1"].system).remove("c2")
    until(lambda: refuses(cluster, "c2"))
    for name in ("c2", "c4"):
        path = cluster.controllers[name].config_path
        assert "(unhealthy)" in flurm("status", path).output
        assert "other release" not in flurm("cluster status", path).output
        assert f"{name} is not a member" in flurm(f"backup create {tmp_path}/b.tar.gz", path).output
    assert "but not a cluster member: c2." in flurm("cluster status", cluster.controllers["c1"].config_path).output


@thorough_only
def test_the_last_one_left_takes_no_backup_without_the_jobs_of_its_log(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "CATCH_UP_S", 0.1)
    monkeypatch.setattr("flurm.application.snapshot_now", lambda *_, **__: None)  # They stop as if they had crashed.
    cluster.client("c1").submit("true", priority=0)
    for each in cluster.controllers.values():
        each.stop()
    cluster.start_again("c1")
    words, path = f"backup create {tmp_path}/b.tar.gz", cluster.controllers["c1"].config_path
    refused = flurm(words, path)
    assert refused.exit_code == 1 and "stop this one" in refused.output
    cluster.controllers["c1"].stop()
    assert "contains  1 jobs" in flurm(words, path).output


@thorough_only
def test_a_restore_names_the_controllers_that_were_not_stopped(cluster, tmp_path):
    path = cluster.controllers["c1"].config_path
    flurm(f"backup create {tmp_path}/b.tar.gz", path)
    for stopped, warning in (("c1", "still running: c2, c3."), ("c2", "still running: c3."), ("c3", "")):
        cluster.controllers[stopped].stop()
        restored = flurm(f"backup restore --force {tmp_path}/b.tar.gz", path)
        assert (
            restored.exit_code == 0 and warning in restored.output and ("Warning" in restored.output) == bool(warning)
        )


@thorough_only
def test_a_certificate_that_ends_is_told_of_and_is_what_a_controller_waits_for(cluster):
    authority, path = tls.read_authority(cluster.place / "ca"), cluster.controllers["c2"].config_path
    assert "certificate expires in 8 days" in flurm("status", path).output
    expired = tls.issue(authority, "c2", now_s=time.time() - 2 * 86400, days=1)
    tls.write(cluster.place / "c2/state/tls", tls.Bundle.of_controller(authority, expired), force=True)
    assert "certificate has expired" in flurm("status", path).output
    cluster.controllers["c2"].stop()
    cluster.start_again("c2")
    assert "waiting     for a new TLS certificate" in flurm("status", path).output
