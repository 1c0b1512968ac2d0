"""Snapshot, backup, restore and restart with array and node bitmaps wider than 64 bits."""

import pytest

from protocol.auth import Signer
from tests.support.faults.daemons import Daemons, RpcClient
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
def test_large_arrays_survive_snapshot_backup_and_restart(cluster):
    user = RpcClient(cluster.address, Signer(cluster.signer.key, USER, USER))
    arrays = {
        user.submit("true", priority=0, user_id=USER, group_id=USER, array_inx=f"0-{size - 1}"): size for size in SIZES
    }
    before = cluster.metric("flurm_storage_snapshots_total")
    for _ in range(10):
        user.submit("true", priority=0, user_id=USER, group_id=USER)
    cluster.wait_until(
        "a snapshot covers all entries", lambda: cluster.metric("flurm_storage_snapshots_total") > before + 1
    )
    assert cluster.metric("flurm_storage_snapshot_failures_total") == 0
    assert "snapshot_failure" not in cluster.fetch_json("/health")
    file = cluster.directory / "backup.tar.gz"
    for args in (("backup", "create", str(file)), ("backup", "check", str(file)), ("storage", "check", "--running")):
        result = cluster.run(*args)
        assert result.returncode == 0, result.stdout + result.stderr

    cluster.kill_controller()
    cluster.start()
    assert count_pending_tasks(cluster, arrays) == arrays

    cluster.run("stop")
    cluster.controller.wait(30)
    result = cluster.run("backup", "restore", "--force", str(file))
    assert result.returncode == 0, result.stdout + result.stderr
    cluster.start()
    assert count_pending_tasks(cluster, arrays) == arrays
    assert cluster.fetch_json("/health")["nodes"]["total"] == 100


def count_pending_tasks(cluster, arrays):
    """Return the number of pending tasks of each array, from the bitmap that clients receive."""
    jobs = cluster.client.jobs()
    return {array: int(jobs[array].array_task_str, 16).bit_count() for array in arrays}


@thorough_only
def test_status_reports_snapshot_failures():
    with Daemons(raft_snapshot_interval=5) as cluster:
        snapshots = cluster.state_dir / "snapshots"
        snapshots.rename(cluster.directory / "aside")
        snapshots.touch()
        for _ in range(10):
            cluster.client.submit("true", priority=0)
        cluster.wait_until("the failure is reported", lambda: "snapshot_failure" in cluster.fetch_json("/health"))
        assert cluster.metric("flurm_storage_snapshot_failing") == 1
        result = cluster.run("status")
        assert result.returncode == 0, "flurm status must succeed despite the snapshot failure"
        assert "snapshots   snapshot writes are failing" in result.stdout
