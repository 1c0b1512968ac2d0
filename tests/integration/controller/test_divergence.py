"""A controller whose state differs from the others' is detected, taken out of service and repaired."""

import contextlib
import http.client
import json

import pytest

from actors import replica_checker
from flurm.controller.ha import replica_comparison, replica_repair, replica_verifier
from flurm.controller.ha.replica_comparison import Agreement
from flurm.controller.peers import PeerRemoteError
from flurm.storage import backup, diverged
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state
from tests.support.controller.in_process import is_connection_refused
from tests.support.controller.three_controllers import NAMES, Submitters, ThreeControllers
from tests.support.faults.ha_cluster import RELAXED_TIMINGS
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 60


@pytest.fixture
def three(tmp_path, monkeypatch):
    monkeypatch.setattr(replica_checker.ReplicaChecker, "interval_s", 0.1)
    monkeypatch.setattr(replica_comparison, "SAMPLE_PERIOD_S", 1)
    monkeypatch.setattr(replica_verifier, "MIN_REPAIR_DELAY_S", 0.1)
    monkeypatch.setattr(replica_repair, "CHUNK_BYTES", 300)
    with ThreeControllers(tmp_path, raft_snapshot_interval=10, **RELAXED_TIMINGS) as cluster:
        yield cluster


def env(three, name):
    return three.controllers[name].system.env


def corrupt(three, name, **changes):
    """Change one replica, as a release would that applies an entry differently."""

    def change(state):
        state.cluster = state.cluster.with_(**changes)
        return state

    three.controllers[name].system.sys_request("flurm_state_manager", "replace_state", change, TIMEOUT_S)


def http_get(three, name, path):
    with contextlib.closing(http.client.HTTPConnection(three.hosts[name], three.http_port, timeout=30)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def submit(three, count=1):
    return {three.client("c1").submit("true", priority=0) for _ in range(count)}


def wait_for_repair(three, name):
    wait_until(lambda: env(three, name).verifier.repairs and env(three, name).listener.is_open, TIMEOUT_S)
    wait_until(lambda: http_get(three, name, "/health")[0] == 200, TIMEOUT_S)


def test_diverged_follower_is_repaired_durably_and_its_files_are_kept(three, tmp_path):
    jobs, store = submit(three, 15), env(three, "c3").store
    wait_until(store.snapshots.paths)
    corrupt(three, "c3", closed="differs")
    jobs |= submit(three, 10)
    wait_for_repair(three, "c3")

    assert [env(three, name).verifier.repairs for name in NAMES] == [0, 0, 1]
    saved_dir = store.directory / diverged.DIRECTORY / "1"
    assert list(saved_dir.glob("*.snap"))
    backup.restore(saved_dir / diverged.BACKUP, tmp_path / "restored")
    with contextlib.closing(Store(tmp_path / "restored")) as restored:
        assert load_latest_state(restored).cluster.closed == "differs"
    three.restart("c3")
    assert set(env(three, "c3").published.cluster.jobs) == jobs


@thorough_only
def test_diverged_controller_is_out_of_service_until_a_repair_succeeds(three):
    obstacle = env(three, "c3").store.directory / diverged.DIRECTORY
    obstacle.touch()
    corrupt(three, "c3", closed="differs")
    submit(three)
    wait_until(lambda: "state repair" in env(three, "c3").failures.current_problems(), TIMEOUT_S)

    wait_until(lambda: is_connection_refused((three.hosts["c3"], three.port)))
    status, health = http_get(three, "c3", "/health")
    assert status == 503
    assert "differs from that of c1, c2" in json.loads(health)["state_divergence"]
    assert "flurm_state_diverged 1.0" in http_get(three, "c3", "/metrics")[1]
    assert http_get(three, "c3", "/")[0] == 503
    with pytest.raises(PeerRemoteError, match="diverged too"):
        replica_repair.replace_state(env(three, "c2"), env(three, "c2").peers, "c3")

    obstacle.unlink()
    wait_for_repair(three, "c3")
    assert "flurm_state_repairs_total 1.0" in http_get(three, "c3", "/metrics")[1]


@thorough_only
def test_diverged_leader_of_a_busy_cluster_steps_down_and_is_repaired(three):
    with Submitters(three, ("c2",), count=1) as clients:
        corrupt(three, "c1", next_trigger=99)
        wait_for_repair(three, "c1")
    assert three.leader("c2") != "c1"
    wait_until(lambda: env(three, "c1").published.cluster == env(three, "c2").published.cluster)
    assert {job_id for _, job_id in clients.acknowledged} <= set(env(three, "c1").published.cluster.jobs)


@thorough_only
def test_controllers_alert_and_keep_serving_without_an_agreeing_majority(three):
    for name in NAMES:
        three.controllers[name].system.sys_request("flurm_replica_checker", "suspend", None, TIMEOUT_S)
    corrupt(three, "c2", next_trigger=20)
    corrupt(three, "c3", next_trigger=30)
    jobs = submit(three)
    for name in NAMES:
        three.controllers[name].system.sys_request("flurm_replica_checker", "resume", None, TIMEOUT_S)
    wait_until(lambda: {env(three, name).published.comparison.agreement for name in NAMES} == {Agreement.DISPUTED}, 60)
    for name in NAMES:
        status, health = http_get(three, name, "/health")
        assert (status, "no majority agrees" in health) == (200, True)
        assert "flurm_state_disputed 1.0" in http_get(three, name, "/metrics")[1]
        assert three.client(name).jobs().keys() == jobs
