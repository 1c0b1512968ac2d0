"""Adding a controller: when it starts serving, which members can add it, and what the commands report."""

import threading
import time
from types import SimpleNamespace

import pytest

from flurm import tls
from flurm.cli.cluster import start
from flurm.console import backups
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.raft.events import ChangeMembership
from tests.support.controller.command_line import invoke_flurm
from tests.support.controller.in_process import is_connection_refused
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture
def cluster(tmp_path):
    with ThreeControllers(tmp_path, raft_election_timeout=[500, 1000], raft_heartbeat_interval=100) as three:
        yield three


def refuses_clients(cluster, name):
    return is_connection_refused((cluster.hosts[name], cluster.port))


@thorough_only
def test_new_member_refuses_clients_until_added_and_caught_up(cluster):
    jobs = {cluster.client("c1").submit("true", priority=0) for _ in range(50)}
    cluster.make_new_member("c4", "127.0.0.4").start()
    assert refuses_clients(cluster, "c4")
    Membership(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    wait_until(lambda: not refuses_clients(cluster, "c4"))
    assert cluster.client("c4").jobs().keys() == jobs


@thorough_only
def test_interrupted_addition_completes_on_retry(cluster):
    cluster.make_new_member("c4", "127.0.0.4").start()
    system, address = cluster.controllers["c1"].system, cluster.raft_address("c4")
    system.call("flurm_consensus", ChangeMembership(("c1", "c2", "c3"), ("c4",), {"c4": address}), 10)
    wait_until(lambda: system.env.published.members.learners == ("c4",))
    Membership(system).add("c4", address)
    wait_until(lambda: "c4" in system.env.published.members.voters and not system.env.published.members.learners)


@thorough_only
def test_removed_controller_refuses_clients_immediately(cluster):
    Membership(cluster.controllers["c1"].system).remove("c2")
    wait_until(lambda: refuses_clients(cluster, "c2"), 3)
    assert cluster.client("c1").submit("true", priority=0)


@thorough_only
def test_new_member_can_be_added_through_any_known_member(cluster):
    cluster.make_new_member("c4", "127.0.0.4", members=["c3"]).start()
    Membership(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    cluster.make_new_member("c5", "127.0.0.5", members=["c4"]).start()
    Membership(cluster.controllers["c4"].system).add("c5", cluster.raft_address("c5"))
    wait_until(lambda: not refuses_clients(cluster, "c5"))
    wait_until(lambda: cluster.leader("c5") == cluster.leader("c1") is not None)
    assert cluster.client("c5").submit("true", priority=0)


@thorough_only
def test_follower_explains_failed_add_when_new_member_knows_no_member(cluster, monkeypatch):
    monkeypatch.setattr("flurm.controller.ha.foreign_log.STARTUP_TIMEOUT_S", 0.5)
    cluster.hosts["c9"] = "127.0.0.9"
    cluster.make_new_member("c4", "127.0.0.4", members=["c9"]).start()
    with pytest.raises(MembershipChangeError, match=r"its `controllers` setting lists a running member \(c1, c2, c3\)"):
        Membership(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4"))
    wait_until(lambda: "c4" not in cluster.controllers["c2"].system.env.published.members.members)


@thorough_only
def test_new_member_may_start_shortly_after_add_request(cluster):
    delayed_start = threading.Timer(1, cluster.make_new_member("c4", "127.0.0.4").start)
    delayed_start.start()
    try:
        assert Membership(cluster.controllers["c2"].system).add("c4", cluster.raft_address("c4")) == "c4"
    finally:
        delayed_start.join()


@thorough_only
def test_returning_member_finds_leader_added_during_its_absence(cluster):
    cluster.controllers["c2"].stop()
    cluster.make_new_member("c4", "127.0.0.4").start()
    members = Membership(cluster.controllers["c1"].system)
    members.add("c4", cluster.raft_address("c4"))
    members.transfer("c4")
    cluster.start_again("c2")
    wait_until(lambda: cluster.leader("c2") == "c4")
    wait_until(lambda: not refuses_clients(cluster, "c2"))


@thorough_only
def test_start_reports_that_controller_is_waiting_to_be_added(cluster):
    path = cluster.make_new_member("c4", "127.0.0.4").config_path
    add_command = f"flurm cluster add c4 {cluster.raft_address('c4')}"
    started = invoke_flurm("start", path)
    try:
        assert started.exit_code == 0, started.output
        assert (
            "c4 is up" in started.output
            and "is waiting to be added" in started.output
            and add_command in started.output
        )
        assert add_command in invoke_flurm("status", path).output
        assert invoke_flurm(add_command.removeprefix("flurm "), cluster.controllers["c3"].config_path).exit_code == 0
        wait_until(lambda: invoke_flurm("status", path).exit_code == 0)
        assert "waiting" not in invoke_flurm("status", path).output
    finally:
        invoke_flurm("stop", path)


@thorough_only
def test_start_of_first_controller_names_missing_members(tmp_path, monkeypatch):
    monkeypatch.setattr(start, "ELECTION_WAIT_S", 0.5)
    path = ThreeControllers(tmp_path).controllers["c1"].config_path
    started = invoke_flurm("start", path)
    try:
        assert started.exit_code == 0, started.output
        assert "is waiting for a majority of the controllers: start c2, c3, too" in started.output
        assert "restored from a backup, reset this controller before you add it" in started.output
    finally:
        invoke_flurm("stop", path)


@thorough_only
def test_status_does_not_call_cluster_healthy_without_one_of_its_controllers(cluster):
    cluster.controllers["c2"].stop()
    path = cluster.controllers["c1"].config_path
    wait_until(lambda: "only 2 of 3 controllers answer" in invoke_flurm("status", path).output)
    result = invoke_flurm("status", path)
    assert "(needs attention; see below)" in result.output and "healthy" not in result.output


def test_start_waits_for_slow_controller_and_reports_progress(tmp_path, monkeypatch, capsys):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    clock.sleep = lambda _: setattr(clock, "now_s", clock.now_s + 5)
    child = SimpleNamespace(process=SimpleNamespace(pid=7, poll=lambda: None))
    status = {"pid": 7, "status": "healthy", "waits_for": ""}
    monkeypatch.setattr(start, "time", clock)
    monkeypatch.setattr(start, "control_request", lambda *_, **__: status | {"serves": clock.now_s > 150})
    assert start._wait_until_ready(SimpleNamespace(state_dir=str(tmp_path)), child, tmp_path)["serves"]
    assert capsys.readouterr().err.count("still starting (pid 7)") == 1


@thorough_only
def test_controller_moves_to_new_address_with_its_state(cluster):
    job = cluster.client("c1").submit("true", priority=0)
    cluster.controllers["c2"].stop()
    members = Membership(cluster.controllers["c1"].system)
    members.remove("c2")
    cluster.hosts["c2"] = "127.0.0.12"
    path = cluster.controllers["c2"].config_path
    path.write_text(path.read_text().replace('"127.0.0.2"', '"127.0.0.12"'))
    cluster.start_again("c2")
    members.add("c2", cluster.raft_address("c2"))
    wait_until(lambda: not refuses_clients(cluster, "c2"))
    assert cluster.client("c2").jobs().keys() == {job}


@thorough_only
def test_startup_reports_whether_controller_is_serving(cluster):
    assert cluster.controllers["c1"].await_service() == ""
    cluster.controllers["c2"].stop()
    cluster.start_again("c2")
    assert cluster.controllers["c2"].await_service() == ""
    assert not refuses_clients(cluster, "c2")
    new_member = cluster.make_new_member("c4", "127.0.0.4")
    new_member.start()
    assert new_member.await_service() == "to be added"


@thorough_only
def test_non_member_reports_unhealthy_and_rejects_backup(cluster, tmp_path):
    cluster.make_new_member("c4", "127.0.0.4").start()
    Membership(cluster.controllers["c1"].system).remove("c2")
    wait_until(lambda: refuses_clients(cluster, "c2"))
    for name in ("c2", "c4"):
        path = cluster.controllers[name].config_path
        assert "(unhealthy)" in invoke_flurm("status", path).output
        assert "other release" not in invoke_flurm("cluster status", path).output
        assert f"{name} is not a member" in invoke_flurm(f"backup create {tmp_path}/b.tar.gz", path).output
    assert (
        "but not a cluster member: c2." in invoke_flurm("cluster status", cluster.controllers["c1"].config_path).output
    )


@thorough_only
def test_lone_survivor_rejects_backup_that_would_miss_logged_jobs(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "CATCH_UP_TIMEOUT_S", 0.1)
    monkeypatch.setattr(
        "flurm.app.application.snapshot_now", lambda *_, **__: None
    )  # They stop as if they had crashed.
    cluster.client("c1").submit("true", priority=0)
    for controller in cluster.controllers.values():
        controller.stop()
    cluster.start_again("c1")
    args, path = f"backup create {tmp_path}/b.tar.gz", cluster.controllers["c1"].config_path
    refused = invoke_flurm(args, path)
    assert refused.exit_code == 1 and "stop this one" in refused.output
    cluster.controllers["c1"].stop()
    assert "contains  1 jobs" in invoke_flurm(args, path).output


@thorough_only
def test_restore_warns_about_controllers_still_running(cluster, tmp_path):
    path = cluster.controllers["c1"].config_path
    invoke_flurm(f"backup create {tmp_path}/b.tar.gz", path)
    for stopped, warning in (("c1", "still running: c2, c3."), ("c2", "still running: c3."), ("c3", "")):
        cluster.controllers[stopped].stop()
        restored = invoke_flurm(f"backup restore --force {tmp_path}/b.tar.gz", path)
        assert (
            restored.exit_code == 0 and warning in restored.output and ("Warning" in restored.output) == bool(warning)
        )


@thorough_only
def test_status_reports_expiring_and_expired_certificate(cluster):
    authority, path = tls.read_authority(cluster.directory / "ca"), cluster.controllers["c2"].config_path
    assert "certificate expires in 8 days" in invoke_flurm("status", path).output
    expired = tls.issue(authority, "c2", now_s=time.time() - 2 * 86400, days=1)
    tls.write_bundle(
        cluster.directory / "c2/state/tls", tls.CertificateBundle.for_controller(authority, expired), force=True
    )
    assert "certificate has expired" in invoke_flurm("status", path).output
    cluster.controllers["c2"].stop()
    cluster.start_again("c2")
    assert "waiting     for a new TLS certificate" in invoke_flurm("status", path).output
