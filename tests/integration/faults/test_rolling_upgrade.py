"""Rolling upgrades of three controllers under continuous submission load."""

import itertools
import json
import signal
import time

import pytest

import flurm
from flurm.core.versions import supported_range
from flurm.otp.release import PACKAGES, build_release
from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, Submission, ha_skip_reason
from tests.support.faults.hot_upgrade_helpers import FAILING_EDITS, UPGRADE_EDITS, copy_source
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason())),
    thorough_only,
]

OLDEST, CURRENT = supported_range()
NEXT = CURRENT + 1
NEW_MACHINE = {
    "flurm/core/versions.py": (
        (f"    {CURRENT}: ", f"    {NEXT}: MachineVersion(migrate=_note),\n    {CURRENT}: "),
        (
            "class MachineVersion(",
            'def _note(cluster: Cluster) -> Cluster:\n    return cluster.with_(fingerprint="next")\n\n\n'
            "class MachineVersion(",
        ),
    )
}
"""Source edits that add a state machine version whose migration leaves a marker in the state."""


def make_test_release(directory, version, *edits):
    copy_source(directory, *edits)
    build_release(directory, "flurm", version, PACKAGES)
    return directory


def longest_stall_ms(submissions: list[list[Submission]], from_ms: float, to_ms: float) -> float:
    """Return the longest interval between acknowledgements in a time window."""
    ends = sorted(
        row.ended_ms for rows in submissions for row in rows if row.job_id and from_ms <= row.ended_ms <= to_ms
    )
    return max(later - earlier for earlier, later in itertools.pairwise(ends))


def running_versions(cluster):
    """Return the release that each controller reports as running."""
    rows = {
        name: json.loads(cluster.flurm(f"versions --json --config {cluster.config_path(name)}"))
        for name in cluster.members
    }
    return {name: next(row["version"] for row in releases if row["state"] == "runs") for name, releases in rows.items()}


def upgrade(cluster, args):
    result = cluster.sandbox.run(
        f"{BIN_DIR / 'flurm'} upgrade --cluster {args} --config {cluster.config_path('c1')}", timeout_s=300
    )
    print(result.stdout + result.stderr)
    return result


def is_caught_up(cluster, name):
    """Return whether a member has caught up, the condition in docs/administration/upgrading.md."""
    rows = {row["member"]: row for row in cluster.status(name).get("members", [])}
    return rows and rows[name].get("applied", 0) >= max(row.get("applied", 0) for row in rows.values()) - 100


def restart(cluster, name, release_dir=None):
    cluster.kill(name, signal.SIGTERM)
    cluster.start(name, release_dir)
    cluster.wait_until(f"{name} has caught up", lambda: is_caught_up(cluster, name))


def assert_no_job_lost(cluster, submissions):
    acknowledged = [row.job_id for rows in submissions for row in rows if row.job_id]
    assert len(acknowledged) > 100
    assert len(acknowledged) == len(set(acknowledged))
    cluster.wait_until("all acknowledged jobs are listed", lambda: set(acknowledged) <= set(cluster.job_ids()))


@pytest.mark.timeout(900)
def test_cluster_hot_upgrade_rollback_and_machine_version_activation(tmp_path):
    newer = make_test_release(tmp_path / "9.0", "9.0", UPGRADE_EDITS)
    broken = make_test_release(tmp_path / "9.1", "9.1", UPGRADE_EDITS, FAILING_EDITS)
    next_machine = make_test_release(tmp_path / "9.2", "9.2", UPGRADE_EDITS, NEW_MACHINE)
    with HaCluster() as cluster:
        before = dict.fromkeys(cluster.members, flurm.__version__)
        old_leader = cluster.wait_for_leader()
        cluster.start_submitting(4, 300, pause_ms=100)
        cluster.run_for(1.0)
        start_ms = time.monotonic() * 1000

        failed = upgrade(cluster, str(broken))
        assert failed.exit == 1 and "code_change of flurm_queue_manager failed" in failed.stderr
        assert running_versions(cluster) == before

        result = upgrade(cluster, str(newer))
        assert result.exit == 0, result.stderr
        order = [line.partition(":")[0] for line in result.stdout.splitlines() if ": release 9.0 is running" in line]
        assert sorted(order) == list(cluster.members) and order[-1] == old_leader
        assert cluster.wait_for_leader() != old_leader
        assert running_versions(cluster) == dict.fromkeys(cluster.members, "9.0")

        assert upgrade(cluster, "--rollback").exit == 0
        assert running_versions(cluster) == before

        assert f"version {NEXT} is active" in upgrade(cluster, str(next_machine)).stdout
        end_ms = time.monotonic() * 1000
        status = cluster.status("c2")
        assert status["machine_version"] == NEXT
        assert {(row["release"], row["machine"]) for row in status["members"]} == {("9.2", f"{OLDEST}-{NEXT}")}
        refused = upgrade(cluster, "--rollback")
        assert (
            refused.exit == 1
            and f"at version {NEXT}, but this release supports only versions {OLDEST} to {CURRENT}" in refused.stderr
        )
        assert running_versions(cluster) == dict.fromkeys(cluster.members, "9.2")

        cluster.run_for(0.5)
        submissions = cluster.stop_submitting()
        assert [row for rows in submissions for row in rows if not row.job_id] == []
        assert_no_job_lost(cluster, submissions)
        stall_ms = longest_stall_ms(submissions, start_ms, end_ms)
        print(f"longest stall {stall_ms:.0f} ms")
        assert stall_ms < 1000


@pytest.mark.timeout(900)
def test_rolling_restart_activates_new_version_and_rejects_old_release(tmp_path):
    next_machine = make_test_release(tmp_path / "9.2", "9.2", NEW_MACHINE)
    with HaCluster() as cluster:
        cluster.start_submitting(4, 300, pause_ms=100)
        start_ms = time.monotonic() * 1000
        leader = cluster.wait_for_leader()
        followers = [name for name in cluster.members if name != leader]
        for name in followers:
            restart(cluster, name, next_machine)
            assert cluster.status(name)["machine_version"] == CURRENT
        restart(cluster, leader, next_machine)  # transfers leadership automatically
        cluster.wait_until(
            "the next version is in force", lambda: cluster.status(leader).get("machine_version") == NEXT
        )
        end_ms = time.monotonic() * 1000
        submissions = cluster.stop_submitting()
        assert_no_job_lost(cluster, submissions)
        failed = sum(not row.job_id for rows in submissions for row in rows)
        stall_ms = longest_stall_ms(submissions, start_ms, end_ms)
        print(f"longest stall {stall_ms:.0f} ms, {failed} requests failed")
        assert failed == 0 and stall_ms < 1000

        older = followers[1]
        cluster.kill(older, signal.SIGTERM)
        cluster.start(older)
        assert cluster.daemons[older].wait(60) == 1
        log = cluster.sandbox.read(f"/mnt/cluster/{older}.out.log")
        assert (
            f"Error: the cluster's state machine is at version {NEXT}, but this release supports only "
            f"versions {OLDEST} to {CURRENT}" in log
        )
        cluster.start("c4")
        cluster.wait_until("c4 is up", lambda: cluster.status("c4"))
        added = cluster.sandbox.run(
            f"{BIN_DIR / 'flurm'} cluster add c4 127.0.0.4:6816 --config {cluster.config_path(followers[0])}",
            timeout_s=60,
        )
        assert (
            added.exit == 1
            and f"c4 supports versions {OLDEST} to {CURRENT}: upgrade that controller first" in added.stderr
        )
        assert cluster.command("squeue -h | head -1")


@pytest.mark.timeout(900)
def test_restarted_controller_blocks_neither_upgrade_nor_rollback(tmp_path):
    newer = make_test_release(tmp_path / "9.0", "9.0", UPGRADE_EDITS)
    with HaCluster() as cluster:
        cluster.wait_for_leader()
        for args in (str(newer), str(newer)):
            assert upgrade(cluster, args).exit == 0
            assert running_versions(cluster) == dict.fromkeys(cluster.members, "9.0")
            restart(cluster, "c2")
        assert upgrade(cluster, "--rollback").exit == 0
        assert running_versions(cluster) == dict.fromkeys(cluster.members, flurm.__version__)
