"""Real controllers repair corrupt files by themselves, or keep them and say what to do."""

import contextlib
import json
import shutil
import sqlite3
import threading

import pytest
from structlog.testing import capture_logs

from flurm.accounting.history import log_ingest
from flurm.controller.names import CONSENSUS
from flurm.controller.snapshots import snapshot_now
from flurm.net.persistent import connect_to_accounting
from flurm.storage import check, read_only
from flurm.storage.state import referenced_blobs
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.replicas import TIMEOUT_S, Replicas, corrupt_table, job_filter
from tests.support.controller.in_process import client_of, running_controller
from tests.support.controller.three_controllers import Submitters
from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.storage.builders import flip_byte
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(180)


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr("actors.storage_checker.StorageChecker.interval_s", 0.2)
    for name in ("MIN_INTERVAL_S", "MAX_INTERVAL_S"):
        monkeypatch.setattr(f"flurm.controller.ha.scrubber.{name}", 0.5)


@pytest.fixture
def cluster(tmp_path):
    with Replicas(tmp_path) as replicas:
        replicas.ids += [replicas.client("c1").submit(f"echo {number}", priority=0) for number in range(12)]
        replicas.ids.append(replicas.client("c1").submit("#" * 200_000, priority=0))
        replicas.await_applied()
        for name in replicas.controllers:
            replicas.snapshot(name)
        yield replicas


def corrupt_log(state):
    flip_byte(read_only.segment_paths(state)[0], 40)


def corrupt_snapshots(state):
    for path in read_only.snapshot_paths(state):
        flip_byte(path, path.stat().st_size - 20)


def corrupt_vote(state):
    flip_byte(state / "raft/hard_state", 5)


def corrupt_script(state):
    pack = min(state.glob("blobs/packs/pack-*"))
    flip_byte(pack, pack.read_bytes().index(b"echo 1"))


def corrupt_pack_header(state):
    flip_byte(min(state.glob("blobs/packs/pack-*")), 2)


def delete_pack(state):
    min(state.glob("blobs/packs/pack-*")).unlink()


def corrupt_large_script(state):
    flip_byte(min(state.glob("blobs/??/*")), 2)


def corrupt_history(state):
    with contextlib.closing(sqlite3.connect(state / "accounting/history.db")) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    corrupt_table(state / "accounting/history.db", "flurm_jobs")


def corrupt_history_header(state):
    flip_byte(state / "accounting/history.db", 0)


DAMAGE = (corrupt_snapshots, corrupt_vote, corrupt_script, corrupt_pack_header, corrupt_large_script, corrupt_history)


def health(controller):
    return controller.system.call("flurm_health_checker", "health", 10)


def await_repair(controller):
    def is_repaired():
        report = health(controller)
        return report["status"] == "healthy" and "storage_repaired" in report and "storage_damage" not in report

    wait_until(is_repaired, TIMEOUT_S)


def assert_recovers(cluster, name):
    """Assert that a member reports its repair, has all jobs, scripts and history, and can lead."""
    await_repair(cluster.controllers[name])
    env, state = cluster.env(name), cluster.directory / name / "state"
    wait_until(lambda: f"{name}: {env.store.repairs.last_finished}" in cluster.flurm("c2", "cluster status").output)
    assert json.loads(cluster.http(name, "/health"))["storage_repaired"]
    assert [*state.glob("damaged/*"), *state.glob("snapshots/*.damaged"), *state.glob("accounting/*.replaced-*")]
    cluster.make_leader(name)
    cluster.ids.append(cluster.client(name).submit("true", priority=0))
    assert sorted(env.published.cluster.jobs) == cluster.ids
    wait_until(lambda: not env.store.blobs.missing(referenced_blobs(env.published.cluster)))
    cluster.await_all_jobs(cluster.stored, name)
    cluster.controllers[name].stop()
    assert (report := check.check(state)).is_intact, report.findings


@pytest.mark.parametrize(
    "damage", [corrupt_log, *(pytest.param(slow, marks=thorough_only) for slow in (*DAMAGE, corrupt_history_header))]
)
def test_member_recovers_from_damage_found_at_startup(cluster, damage):
    cluster.stored("c3")
    cluster.stop("c3")
    damage(cluster.directory / "c3/state")
    with capture_logs() as logs:
        cluster.start("c3")
        assert cluster.sacct("c3") == []  # A query opens the history, and succeeds even if that is corrupt.
        assert_recovers(cluster, "c3")
    assert {"storage is damaged", "storage repair finished"} <= {entry["event"] for entry in logs}


@thorough_only
@pytest.mark.parametrize("damage", [corrupt_log, *DAMAGE, delete_pack])
def test_leader_recovers_from_damage_found_while_running(cluster, damage):
    cluster.stored("c1")
    damage(cluster.directory / "c1/state")
    assert_recovers(cluster, "c1")


@thorough_only
def test_log_is_repaired_under_load_and_healthy_members_find_no_damage(cluster):
    with Submitters(cluster, ("c1",), count=1) as load:
        corrupt_log(cluster.directory / "c3/state")
        await_repair(cluster.controllers["c3"])
    assert not load.failed
    cluster.ids += sorted(job_id for _, job_id in load.acknowledged)
    assert_recovers(cluster, "c3")
    assert not any(cluster.directory.glob("c[12]/state/damaged"))


@thorough_only
def test_member_recovers_from_damage_found_by_a_restart_of_consensus(cluster):
    with cluster.env("c1").scrubber._round_lock:
        corrupt_log(cluster.directory / "c1/state")
        cluster.controllers["c1"].system.kill(CONSENSUS)
        wait_until(lambda: cluster.env("c1").store.repairs.summary)
    assert_recovers(cluster, "c1")


@thorough_only
@pytest.mark.parametrize("damage", [corrupt_log, corrupt_vote])
def test_damaged_member_does_not_elect_a_peer_that_lacks_an_acknowledged_job(cluster, damage):
    cluster.stop("c2")
    cluster.ids.append(cluster.client("c1").submit("true", priority=0))
    for name in ("c3", "c1"):
        cluster.stop(name)
    damage(cluster.directory / "c3/state")
    for name in ("c2", "c3"):
        cluster.start_again(name)
    wait_until(lambda: "(no reply from c1)" in health(cluster.controllers["c3"]).get("not_voting", ""))
    wait_until(lambda: "c3 has damaged Raft state" in cluster.flurm("c2", "cluster status").output)
    report = health(cluster.controllers["c3"])
    assert (cluster.leader("c2"), report["status"]) == (None, "unhealthy")
    assert "If there is no such majority" in report["storage_damage"]
    cluster.start_again("c1")
    assert_recovers(cluster, "c3")


@thorough_only
def test_damaged_members_do_not_form_an_empty_cluster(cluster):
    for name in cluster.controllers:
        cluster.stop(name)
        corrupt_log(cluster.directory / name / "state")
    for name in cluster.controllers:
        cluster.start_again(name)
    for name, member in cluster.controllers.items():
        wait_until(lambda member=member: "confirm a leader. If a majority" in health(member).get("not_voting", ""))
        assert read_only.newest_snapshot(cluster.directory / name / "state/damaged/state-1")


def test_running_single_controller_rewrites_its_files_from_memory(tmp_path):
    with running_controller(tmp_path) as controller:
        job_id, env = client_of(controller).submit("echo 1", priority=0), controller.system.env
        snapshot_now(env)
        with env.scrubber._round_lock:
            for damage in (corrupt_log, corrupt_snapshots, corrupt_vote, corrupt_pack_header):
                damage(tmp_path / "state")
        env.scrubber.run_round(check_all=True)
        await_repair(controller)
        controller.fail("stop without a snapshot")
    assert check.check(tmp_path / "state").is_intact
    with running_controller(tmp_path) as controller:
        assert job_id in controller.system.env.published.cluster.jobs


def test_single_controller_keeps_what_it_cannot_repair_and_says_what_to_do(tmp_path):
    with running_controller(tmp_path) as controller:
        job_id, env = client_of(controller).submit("echo 1", priority=0), controller.system.env
        env.accounts.store.flushed_database()
        corrupt_script(tmp_path / "state")
        corrupt_history(tmp_path / "state")
        env.scrubber.run_round(check_all=True)
        damage = health(controller)["storage_damage"]
    assert f"unreadable: {job_id}. Restore a backup, or cancel and resubmit" in damage
    assert "no other controller keeps a copy" in damage
    assert any(tmp_path.glob("state/damaged/scripts-1/blobs/packs/*"))
    assert not any(tmp_path.glob("state/accounting/*.replaced-*"))


def test_single_controller_answers_queries_while_it_fills_a_gap_in_its_history(tmp_path, monkeypatch):
    with running_controller(tmp_path) as controller:
        monkeypatch.setattr("flurm.accounting.backend.AccountingBackend._maintain_store", lambda self: False)
        ids = [client_of(controller).submit("true", priority=0)]
        controller.system.env.accounts.store.flushed_database()
        ids.append(client_of(controller).submit("true", priority=0))
    shutil.rmtree(tmp_path / "state/accounting/waiting")
    may_finish, resync = threading.Event(), log_ingest.resync_history
    monkeypatch.setattr(log_ingest, "resync_history", lambda *args: may_finish.wait(TIMEOUT_S) and resync(*args))
    monkeypatch.setattr("flurm.accounting.store.GAP_WAIT_S", 0)
    with running_controller(tmp_path) as controller:
        env = controller.system.env

        def sacct():
            with connect_to_accounting([("127.0.0.1", env.config.slurmctld_port)], "test", env.authority.signer) as dbd:
                return [job.jobid for job in dbd.ask(Dbd.DBD_GET_JOBS_COND, job_filter(ids)).items]

        assert sacct() == ids[:1]
        assert "reconciled with the cluster's current jobs" in env.accounts.store.blocking_operation
        may_finish.set()
        wait_until(lambda: sacct() == ids)


@thorough_only
@pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))
def test_killed_daemon_with_a_corrupt_log_recovers_and_runs_a_job():
    with HaCluster() as daemons:
        name = daemons.wait_for_leader()
        job_id = daemons.command(f"sbatch --parsable --hold -o {CLUSTER_DIR}/job.out --wrap 'echo intact'")
        daemons.kill(name)
        for damage in (corrupt_log, corrupt_vote, corrupt_pack_header):
            damage(daemons.sandbox.host_path(f"{CLUSTER_DIR}/{name}/state"))
        daemons.start(name)
        daemons.wait_until("the repair", lambda: {"repaired", "warning"} & daemons.status(name).keys() == {"repaired"})
        daemons.flurm(f"cluster transfer-leadership {name} --config {daemons.config_path(name)}")
        daemons.command(f"scontrol release {job_id}")
        daemons.wait_until("the job's output", lambda: daemons.command(f"cat {CLUSTER_DIR}/job.out") == "intact")
