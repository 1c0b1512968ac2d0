"""Failover while PrologSlurmctld runs.

The prolog dies with the leader and the new leader reruns it. Triggers for the controller failure fire.
"""

import pytest

from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]

PROLOG, HOLD, RUNS, TRIGGER_SCRIPT, TRIGGER_LOG = (
    f"{CLUSTER_DIR}/{name}" for name in ("prolog.sh", "hold", "runs", "tell.sh", "told")
)
PROLOG_TEXT = f"#!/bin/sh\necho $$ $SLURM_JOB_ID >> {RUNS}\nwhile [ -e {HOLD} ]; do sleep 0.05; done\n"


@thorough_only
def test_new_leader_reruns_interrupted_prolog():
    with HaCluster(**{"slurm.PrologSlurmctld": PROLOG}) as cluster:
        cluster.sandbox.write(PROLOG, PROLOG_TEXT, mode=0o755)
        cluster.sandbox.write(TRIGGER_SCRIPT, f"#!/bin/sh\necho $1 >> {TRIGGER_LOG}\n", mode=0o755)
        cluster.sandbox.write(HOLD, "")
        for event in ("primary_slurmctld_failure", "backup_slurmctld_failure"):
            assert cluster.sandbox.run(f"strigger --set --{event} --program={TRIGGER_SCRIPT}").exit == 0
        job = cluster.command("sbatch --parsable -o /dev/null --wrap true")
        (first,) = cluster.wait_until("the prolog runs", lambda: cluster.sandbox.read(RUNS).splitlines())
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        cluster.wait_until("it is gone", lambda: cluster.sandbox.run(f"kill -0 {first.split()[0]}").exit)
        cluster.wait_until("another runs it", lambda: len(cluster.sandbox.read(RUNS).splitlines()) == 2)
        assert cluster.command(f"squeue -h -j {job} -o %T") == "CONFIGURING"
        cluster.sandbox.run(f"rm {HOLD}")
        cluster.wait_until("it is over", lambda: cluster.command(f"squeue -h -t all -j {job} -o %T") == "COMPLETED")
        assert [line.split()[1] for line in cluster.sandbox.read(RUNS).splitlines()] == [job, job]
        failure_event = f"{'primary' if leader == 'c1' else 'backup'}_slurmctld_failure"
        cluster.wait_until(
            f"{failure_event} is told", lambda: failure_event in cluster.sandbox.read(TRIGGER_LOG).split()
        )
