"""With `enable_stepmgr`, a job's first node manages its steps, both under slurmctld and after an import."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH
from tests.thorough import thorough_only

CONF = ("PrologFlags=Alloc,Contain", "SlurmctldParameters=enable_stepmgr")


@thorough_only
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_steps_are_created_listed_and_cancelled_through_stepmgr(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("slurmdbd", "mariadb", "slurmctld", "slurmd"), release, CONF) as cluster:
        cluster.check_output(f"cp {MUNGE_KEY} /etc/munge/", host=True)
        assert cluster.check_output("flurm srun -N2 echo own", "alice", host=True) == "own\n" * 2
        job = cluster.check_output(
            "sbatch --parsable -N2 --wrap 'srun sleep 1000; touch over; sleep 1000'", "alice"
        ).strip()
        cluster.wait_until(f"flurm scontrol show step {job}.0", host=True)

        cluster.check_output("flurm import --from ctl --shutdown", host=True)
        cluster.spawn(["flurm", "slurmctld", "-D"], f"{CLUSTER_DIR}/own.out.log", env={"PATH": f"{PROGRAMS}:{PATH}"})
        cluster.wait_until("sinfo -h -n n2 -p debug -o %T | grep -qx mixed")
        extra_step = f"timeout 50 srun --jobid {job} --overlap -N1 -n1 printenv SLURM_STEP_ID"
        assert cluster.check_output(extra_step, "alice") == "1\n"
        assert cluster.check_output(f"flurm {extra_step.removeprefix('timeout 50 ')}", "alice", host=True) == "2\n"
        cluster.check_output(f"scancel {job}.0", "alice")
        cluster.wait_until("test -e /mnt/alice/over")
