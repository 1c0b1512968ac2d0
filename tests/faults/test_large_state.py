"""Snapshot, backup, restore and restart of a cluster with waiting arrays and more nodes than a number has bits."""

import pytest

from protocol.auth import Signer
from tests.faults.daemons import Client, Daemons
from tests.thorough import thorough_only

SIZES = (1, 64, 65, 1001)
USER = 65534
NODES = '\n[[flurm.nodes]]\nname = "n[1-100]"\naddress = "127.0.0.1"\ncpus = 2\n'


@pytest.fixture
def cluster():
    cluster = Daemons(raft_snapshot_interval=5)
    cluster.config.write_text(cluster.config.read_text() + NODES)
    with cluster:
        yield cluster


@thorough_only
def test_an_ordinary_users_arrays_stop_neither_snapshots_nor_backups_and_come_back(cluster):
    user = Client(cluster.address, Signer(cluster.signer.key, USER, USER))
    arrays = {
        user.submit("true", priority=0, user_id=USER, group_id=USER, array_inx=f"0-{size - 1}"): size for size in SIZES
    }
    before = cluster.metric("flurm_storage_snapshots_total")
    for _ in range(10):
        user.submit("true", priority=0, user_id=USER, group_id=USER)
    cluster.await_that("a snapshot holds all", lambda: cluster.metric("flurm_storage_snapshots_total") > before + 1)
    assert cluster.metric("flurm_storage_snapshot_failures_total") == 0
    assert "snapshot_failure" not in cluster.ask_http("/health")
    file = cluster.place / "backup.tar.gz"
    for words in (("backup", "create", str(file)), ("backup", "check", str(file)), ("storage", "check", "--running")):
        done = cluster.run(*words)
        assert done.returncode == 0, done.stdout + done.stderr

    cluster.kill_controller()
    cluster.start()
    assert waiting(cluster, arrays) == arrays

    cluster.run("stop")
    cluster.controller.wait(30)
    done = cluster.run("backup", "restore", "--force", str(file))
    assert done.returncode == 0, done.stdout + done.stderr
    cluster.start()
    assert waiting(cluster, arrays) == arrays
    assert cluster.ask_http("/health")["nodes"]["total"] == 100


def waiting(cluster, arrays):
    """How many tasks of each array wait: clients are told them as a bitmap."""
    jobs = cluster.client.jobs()
    return {array: int(jobs[array].array_task_str, 16).bit_count() for array in arrays}


@thorough_only
def test_status_says_that_snapshots_fail():
    with Daemons(raft_snapshot_interval=5) as cluster:
        snapshots = cluster.state_dir / "snapshots"
        snapshots.rename(cluster.place / "aside")
        snapshots.touch()
        for _ in range(10):
            cluster.client.submit("true", priority=0)
        cluster.await_that("it is told", lambda: "snapshot_failure" in cluster.ask_http("/health"))
        assert cluster.metric("flurm_storage_snapshot_failing") == 1
        done = cluster.run("status")
        assert done.returncode == 0, "it works all the same"
        assert "snapshots   snapshot writes are failing" in done.stdout
