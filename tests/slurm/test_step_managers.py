"""Under `enable_stepmgr` a job's first node manages its steps: with slurmctld, and after an import."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH
from tests.thorough import thorough_only

CONF = ("PrologFlags=Alloc,Contain", "SlurmctldParameters=enable_stepmgr")


@thorough_only
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_steps_are_made_shown_and_cancelled_there(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(Cast("slurmdbd", "mariadb", "slurmctld", "slurmd"), release, CONF) as office:
        office.does(f"cp {MUNGE_KEY} /etc/munge/", host=True)
        assert office.does("flurm srun -N2 echo own", "alice", host=True) == "own\n" * 2
        job = office.does("sbatch --parsable -N2 --wrap 'srun sleep 1000; touch over; sleep 1000'", "alice").strip()
        office.until(f"flurm scontrol show step {job}.0", host=True)

        office.does("flurm import --from ctl --shutdown", host=True)
        office.spawn(["flurm", "slurmctld", "-D"], f"{CLUSTER_DIR}/own.out.log", env={"PATH": f"{PROGRAMS}:{PATH}"})
        office.until("sinfo -h -n n2 -p debug -o %T | grep -qx mixed")
        another = f"timeout 50 srun --jobid {job} --overlap -N1 -n1 printenv SLURM_STEP_ID"
        assert office.does(another, "alice") == "1\n"
        assert office.does(f"flurm {another.removeprefix('timeout 50 ')}", "alice", host=True) == "2\n"
        office.does(f"scancel {job}.0", "alice")
        office.until("test -e /mnt/alice/over")
