"""Three controllers, each with a history of its own."""

import pytest

from tests.faults.controllers import Controllers
from tests.thorough import THOROUGH, thorough_only

pytestmark = pytest.mark.slurm
KILLS = 10 if THOROUGH else 1


def at(cluster, name, command):
    conf = cluster.conf_of(name)
    own = f"AccountingStorageType=accounting_storage/slurmdbd\nAccountingStorageHost={cluster.addresses[name]}\n"
    cluster.sandbox.write(conf, f"{cluster.sandbox.read(conf)}{own}AccountingStoragePort=6817\n")
    return cluster.sandbox.run(command, env={"SLURM_CONF": conf}, timeout_s=90).stdout


def history(cluster, name, ids):
    """Held jobs are shown only to who names them."""
    cluster.sandbox.write("/mnt/root/ids", "\n".join(map(str, ids)))
    ask = "xargs -n 5000 < ids | tr ' ' , | xargs -n1 sacct -DnPX -o jobidraw,state -j"
    return sorted(at(cluster, name, ask).splitlines())


@thorough_only
@pytest.mark.timeout(600)
def test_every_acknowledged_job_stands_once_on_every_controller_whoever_is_killed_or_comes_new():
    with Controllers(snapshot_interval=500 if THOROUGH else 100, max_job_count=1_000_000, min_job_age=2) as cluster:
        follower = min({*cluster.members} - {cluster.await_leader()})
        cluster.await_that("it serves", lambda: at(cluster, follower, "sacctmgr -n list tres"))
        assert "physics" in at(cluster, follower, "sacctmgr -i add account physics > /dev/null; sacctmgr list account")
        cluster.command("srun true")
        cluster.begin_submitting(2, 600 if THOROUGH else 3)
        for _ in range(KILLS):
            leader = cluster.await_leader()
            cluster.let_pass(1.0)
            cluster.kill(leader)
            cluster.let_pass(2.0)
            cluster.start(leader)
        ids = [each.job_id for rows in cluster.end_submitting() for each in rows if each.job_id]
        cluster.await_leader()
        cluster.command(f"scancel {ids[0]}")
        cluster.await_that("the first is forgotten", lambda: not cluster.command("squeue -h -t all -j 1"))
        expected = sorted(["1|COMPLETED", f"{ids[0]}|CANCELLED by 0", *(f"{each}|PENDING" for each in ids[1:])])
        cluster.start("c4")
        cluster.await_that("c4 is up", lambda: cluster.status("c4"))
        cluster.flurm(f"cluster add c4 127.0.0.4:6816 --config {cluster.config_of(cluster.await_leader())}")
        for name in (*cluster.members, "c4"):
            cluster.await_that(f"{name} has it all", lambda name=name: history(cluster, name, [1, *ids]) == expected)
            assert "physics" in at(cluster, name, "sacctmgr list transactions")
        print(f"{len(ids)} jobs")
        assert not THOROUGH or "history copied" in cluster.sandbox.read("/mnt/cluster/c4.out.log")
