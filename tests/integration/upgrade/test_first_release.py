"""The first release's files on disk, recorded by `record_state`, open without loss."""

import tarfile
from pathlib import Path

import pytest

from flurm.bridge.jobs.owner import check_job_group
from flurm.core import snapshot
from flurm.core.records.enums import JobState, NodeFlag
from flurm.storage import backup
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state
from tests.support.faults.daemons import Daemons
from tests.support.faults.ha_cluster import ha_skip_reason
from tests.support.upgrade.record_ha_state import ResumedHaCluster
from tests.thorough import thorough_only

ARCHIVE = Path(__file__).parents[2] / "data/state/13b9d49.tar.xz"
STATES = {
    "done": JobState.COMPLETED,
    "failed": JobState.FAILED,
    "running": JobState.RUNNING,
    "held": JobState.PENDING,
    "dependent": JobState.PENDING,
    "later": JobState.PENDING,
    "with the group of root": JobState.PENDING,
    "cancelled": JobState.CANCELLED,
}
ARRAYS = {"array of 64": 64, "array of 65": 65, "array of 1001": 1001}


def extract_archive(directory):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(directory)


@pytest.fixture
def release_files(tmp_path):
    extract_archive(tmp_path)
    return tmp_path


def load_state(directory):
    store = Store(directory)
    try:
        return load_latest_state(store).cluster
    finally:
        store.close()


def assert_state_is_complete(cluster, arrays):
    """Assert that everything the first release acknowledged is present."""
    jobs = {job.script.name: job for job in cluster.jobs.values()}
    assert {name: jobs[name].state for name in STATES} == STATES
    assert {name: jobs[name].array.waiting.bit_count() for name in arrays} == arrays
    assert sum(job.script.name == "many" for job in cluster.jobs.values()) == 60
    assert jobs["running"].allocation.shares[0].cores == cluster.nodes["n1"].used_cores == 1
    assert cluster.nodes["n3"].flags & NodeFlag.DRAIN
    assert cluster.nodes["n3"].reason == "broken fan"
    assert cluster.names_in(cluster.partitions["long"].node_mask) == ["n2", "n3"]
    assert cluster.partitions["long"].max_time_min == 77
    assert snapshot.load(snapshot.dump(cluster)) == cluster


def test_snapshot_and_log_are_readable(release_files):
    assert_state_is_complete(load_state(release_files / "state"), ARRAYS)


def test_backup_is_restorable(release_files):
    summary = backup.restore(release_files / "backup.tar.gz", release_files / "restored")
    assert summary.missing == ()
    assert_state_is_complete(load_state(release_files / "restored"), {"array of 64": 64})


@thorough_only
def test_controller_resumes_old_state_and_snapshots_large_arrays():
    cluster = Daemons(raft_snapshot_interval=5)
    extract_archive(cluster.directory)
    with cluster:
        jobs = cluster.client.jobs()
        expected_names = {name for name, state in STATES.items() if state is JobState.PENDING} | ARRAYS.keys()
        assert {job.name for job in jobs.values()} >= expected_names
        assert cluster.client.submit("true", priority=0) == max(jobs) + 1
        cluster.wait_until("a snapshot", lambda: cluster.metric("flurm_storage_snapshots_total") >= 1)
        assert cluster.metric("flurm_storage_snapshot_failures_total") == 0
        sacct = cluster.run("sacct", "-nPX", "-o", "jobname", "-j", ",".join(map(str, range(1, max(jobs) + 2))))
        assert {*sacct.stdout.splitlines()} >= {*STATES, *ARRAYS, "fault"}, "accounting must include the old jobs"


def test_unverified_group_from_first_release_is_flagged(release_files):
    cluster = load_state(release_files / "state")
    flagged = {job.script.name for job in cluster.jobs.values() if check_job_group(job.spec, cluster)}
    assert flagged == {"with the group of root"}


@pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))
@thorough_only
def test_three_controllers_resume_old_state():
    with ResumedHaCluster(ARCHIVE.with_name("13b9d49-three.tar.xz")) as three:
        names = three.command("squeue -h -t PD -o %j").splitlines()
        assert {name: names.count(name) for name in names if name != "running"} == {
            "dependent": 1, "held": 1, "array of 64": 1, "array of 65": 1, "many": 20,
        }  # fmt: skip
        assert three.command("squeue -h -t all -n running -o %j") == "running"  # lost by its node, so it may be pending
        assert three.command("sinfo -h -n n2 -o %E") == "broken fan"
        assert "MaxTime=01:17:00" in three.command("scontrol show partition debug")
        three.wait_until(
            "their configuration is the cluster's",
            lambda: {member["configuration"] for member in three.status("c1").get("members", ())} == {"same"},
        )
        three.kill(three.wait_for_leader())
        assert three.command("cd /tmp; sbatch --parsable -H --wrap true") == "26"
