"""Tests of three controllers that each keep their own copy of the history."""

import pytest

from flurm.raft.limits import Limits
from tests.support.faults.ha_cluster import HaCluster
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
KILLS, SNAPSHOT_INTERVAL = 10, 500
COMPACTED_AT = Limits().kept_entries + 3 * SNAPSHOT_INTERVAL
"""A log index from which a new member needs a snapshot, and so must copy the history."""


def run_against(cluster, name, command):
    """Run a command that uses the named controller for accounting, and return its stdout."""
    conf = cluster.write_slurm_conf(name)
    storage_conf = (
        f"AccountingStorageType=accounting_storage/slurmdbd\nAccountingStorageHost={cluster.addresses[name]}\n"
    )
    cluster.sandbox.write(conf, f"{cluster.sandbox.read(conf)}{storage_conf}AccountingStoragePort=6817\n")
    return cluster.sandbox.run(command, env={"SLURM_CONF": conf}, timeout_s=90).stdout


def history(cluster, name, ids):
    """Return the sorted "ID|state" lines of the jobs in a controller's history.

    sacct lists held jobs only if they are selected by ID.
    """
    cluster.sandbox.write("/mnt/root/ids", "\n".join(map(str, ids)))
    command = "xargs -n 5000 < ids | tr ' ' , | xargs -n1 sacct -DnPX -o jobidraw,state -j"
    return sorted(run_against(cluster, name, command).splitlines())


@thorough_only
@pytest.mark.timeout(600)
def test_each_job_is_recorded_once_everywhere_after_failovers_and_join():
    with HaCluster(snapshot_interval=SNAPSHOT_INTERVAL, max_job_count=1_000_000, min_job_age=2) as cluster:
        follower = min({*cluster.members} - {cluster.wait_for_leader()})
        cluster.wait_until("it serves", lambda: run_against(cluster, follower, "sacctmgr -n list tres"))
        assert "physics" in run_against(
            cluster, follower, "sacctmgr -i add account physics > /dev/null; sacctmgr list account"
        )
        cluster.command("srun true")
        cluster.start_submitting(2, 600)
        for _ in range(KILLS):
            leader = cluster.wait_for_leader()
            cluster.run_for(1.0)
            cluster.kill(leader)
            cluster.run_for(2.0)
            cluster.start(leader)
        cluster.wait_until(
            "the log is compacted", lambda: cluster.status(follower).get("commit_index", 0) > COMPACTED_AT, 300
        )
        ids = [row.job_id for rows in cluster.stop_submitting() for row in rows if row.job_id]
        cluster.wait_for_leader()
        cluster.command(f"scancel {ids[0]}")
        cluster.wait_until("the first is forgotten", lambda: not cluster.command("squeue -h -t all -j 1"))
        expected = sorted(["1|COMPLETED", f"{ids[0]}|CANCELLED by 0", *(f"{row}|PENDING" for row in ids[1:])])
        cluster.start("c4")
        cluster.wait_until("c4 is up", lambda: cluster.status("c4"))
        cluster.flurm(f"cluster add c4 127.0.0.4:6816 --config {cluster.config_path(cluster.wait_for_leader())}")
        for name in (*cluster.members, "c4"):
            cluster.wait_until(f"{name} has caught up", lambda name=name: history(cluster, name, [1, *ids]) == expected)
            assert "physics" in run_against(cluster, name, "sacctmgr list transactions")
        print(f"{len(ids)} jobs")
        assert "history copied" in cluster.sandbox.read("/mnt/cluster/c4.out.log")
