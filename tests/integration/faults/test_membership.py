"""Three controllers: cluster commands, jobs across a failover, and membership changes."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.faults.daemons import Daemons
from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, ha_skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]

CERTIFICATE_FILES = {"ca": "ca.pem", "certificate": "cert.pem", "key": "key.pem"}
MISSED_ENTRIES = int(os.environ.get("FLURM_AWAY", "3000"))
"""The number of log entries committed while a member is down (50,000 in `make failover`)."""


@pytest.fixture
def cluster():
    with HaCluster(snapshot_interval=1000) as ha_cluster:
        yield ha_cluster


def submit(cluster, options="", command="true"):
    result = cluster.sandbox.run(f"sbatch --parsable -o /dev/null {options} --wrap '{command}'")
    assert result.exit == 0, f"{result}\n{cluster.logs()}"
    return result.stdout.strip()


def job_field(cluster, job, name):
    """Return one field of `scontrol show job`, or an empty string if it is absent."""
    record = cluster.command(f"scontrol -o show job {job}")
    match = re.search(rf"\b{name}=(\S+)", record)
    return match.group(1) if match else ""


@thorough_only
def test_jobs_survive_failover_and_keep_exit_codes(cluster):
    long = submit(cluster, "-w n1", "sleep 4; exit 7")
    cluster.wait_until("it runs", lambda: job_field(cluster, long, "JobState") == "RUNNING")
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    survivors = tuple(name for name in cluster.members if name != leader)
    cluster.wait_for_leader(survivors, other_than=leader)
    short = submit(cluster, "-w n2", "exit 3")
    cluster.wait_until(
        "a job starts and ends under the new leader", lambda: job_field(cluster, short, "ExitCode") == "3:0"
    )
    cluster.wait_until("the old one ends", lambda: job_field(cluster, long, "JobState") == "FAILED")
    assert job_field(cluster, long, "ExitCode") == "7:0"
    assert job_field(cluster, long, "Restarts") == "0"
    cluster.start(leader)
    cluster.wait_for_leader()
    assert cluster.command("sinfo -h -o %T") == "idle"


@thorough_only
def test_leadership_transfer_commands_pick_requested_leader(cluster):
    for name in cluster.members:
        assert f"{name} is the leader" in cluster.flurm(
            f"cluster transfer-leadership {name} --config {cluster.config_path('c1')}"
        )
        assert cluster.wait_for_leader() == name
    assert "c2 is the leader" in cluster.flurm(f"cluster force-election --config {cluster.config_path('c2')}")
    assert cluster.wait_for_leader() == "c2"
    result = cluster.sandbox.run("scontrol takeover 2")
    assert result.exit == 0, result
    assert cluster.wait_for_leader() == "c3"
    cluster.flurm(f"scontrol takeover --config {cluster.config_path('c1')}")
    assert cluster.wait_for_leader() == "c2"
    assert cluster.command("scontrol ping").count("is UP") == 3
    assert submit(cluster)


@thorough_only
def test_invalid_cluster_command_is_rejected_without_changes(cluster):
    before = cluster.status(cluster.wait_for_leader())["members"]
    errors_by_args = {
        "add c4 10.0.0.4": "expected host:port",
        "add c4 :6816": "expected host:port",
        "add c4 c4:0": "expected host:port",
        "add c2 127.0.0.2:6816": "already a member",
        "remove c9": "not a member",
        "transfer-leadership c9": "does not belong",
    }
    for args, message in errors_by_args.items():
        result = cluster.sandbox.run(f"{BIN_DIR / 'flurm'} cluster {args} --config {cluster.config_path('c1')}")
        assert result.exit == 1 and message in result.stderr, result
    assert [row["member"] for row in cluster.status(cluster.wait_for_leader())["members"]] == [
        row["member"] for row in before
    ]
    assert submit(cluster)


@thorough_only
def test_single_controller_with_certificate_runs_as_one_member_cluster(tmp_path):
    tls = tmp_path / "tls"
    flurm = [sys.executable, "-m", "flurm.cli.main"]
    subprocess.run(
        [*flurm, "cert", "bootstrap", str(tls), "one", "--cluster", "faults"], check=True, capture_output=True
    )
    files = {f"raft_{key}": str(tls / "one" / name) for key, name in CERTIFICATE_FILES.items()}
    with Daemons(controller_name="one", **files) as single:
        single.wait_for_node()
        job = single.client.submit("exit 3")
        assert single.wait_for_jobs({job})[job].exit_code == 3 << 8
        single.kill_controller()
        single.start()
        job = single.client.submit("exit 4")
        assert single.wait_for_jobs({job})[job].exit_code == 4 << 8


@thorough_only
def test_members_including_leader_can_be_replaced_under_load(cluster):
    cluster.start_submitting(1, 300)  # back to back, as fast as they are accepted
    for name in ("c4", "c5"):
        cluster.start(name)
        cluster.wait_until(f"{name} is up", lambda name=name: cluster.status(name))
        cluster.flurm(f"cluster add {name} {cluster.addresses[name]}:6816 --config {cluster.config_path('c1')}")
    all_members = ("c1", "c2", "c3", "c4", "c5")
    leader = cluster.wait_for_leader(all_members)
    assert len(cluster.status(leader)["members"]) == 5
    others = [name for name in all_members if name != leader]
    cluster.flurm(f"cluster remove {leader} --config {cluster.config_path(others[0])}")
    cluster.wait_for_leader(tuple(others), other_than=leader)
    removed = next(name for name in others if name in ("c4", "c5"))
    cluster.flurm(f"cluster remove {removed} --config {cluster.config_path(others[0])}")
    remaining = tuple(name for name in others if name != removed)
    new_leader = cluster.wait_for_leader(remaining)
    assert {row["member"] for row in cluster.status(new_leader)["members"]} == set(remaining)
    for name in (leader, removed):
        cluster.kill(name)
    submissions = cluster.stop_submitting()
    acknowledged = {row.job_id for rows in submissions for row in rows if row.job_id}
    assert acknowledged
    cluster.wait_until("all acknowledged jobs are listed", lambda: acknowledged <= set(cluster.job_ids()))


@thorough_only
def test_lagging_member_catches_up_from_snapshot(cluster):
    leader = cluster.wait_for_leader()
    lagging = next(name for name in reversed(cluster.members) if name != leader)
    cluster.kill(lagging)
    cluster.start_submitting(8, 600)
    cluster.wait_until("the others have advanced", lambda: cluster.status(leader)["commit_index"] > MISSED_ENTRIES, 300)
    cluster.stop_submitting()
    commit_index = cluster.status(leader)["commit_index"]
    term = cluster.status(leader)["term"]
    cluster.start(lagging)
    cluster.wait_until("it has caught up", lambda: cluster.status(lagging).get("commit_index", 0) >= commit_index, 60)
    assert cluster.status(leader)["term"] == term, "the term must not change"
    cluster.wait_until(
        "it has the scripts too",
        lambda: "fetched missing job scripts" in cluster.sandbox.read(f"/mnt/cluster/{lagging}.out.log"),
    )
    cluster.flurm(f"cluster transfer-leadership {lagging} --config {cluster.config_path(lagging)}")
    held = cluster.job_ids()[0]
    assert cluster.sandbox.run(f"scontrol release {held}").exit == 0
    cluster.wait_until("a job from before runs", lambda: job_field(cluster, held, "JobState") == "COMPLETED")
