"""`A : B` at FLURM's own srun and salloc, from the command line to the tasks."""

import pytest

from tests.steps.test_mpi import SUMS, build
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

WHO = "sh -c 'echo $SLURM_PROCID/$SLURM_NTASKS $SLURMD_NODENAME $SLURM_STEP_NODELIST'"
ALL = "0/3 n1 n[1-2]\n1/3 n2 n[1-2]\n2/3 n2 n[1-2]\n"


def test_a_script_of_two_parts_runs_one_step_over_both(site, srun):
    script = f"#!/bin/sh\n#SBATCH -w n1\n#SBATCH hetjob\n#SBATCH -w n2 -n2\n{srun} -o a {WHO} : -o b {WHO}"
    site.does(f"cat > job <<'END'\n{script}\nEND\nflurm sbatch -W job")
    assert site.does("cat a; sort b") == ALL


def test_parts_run_in_an_allocation_in_a_plain_job_and_from_nothing(site):
    build(site, "mpich")
    for job, first, second in (
        ("flurm salloc -Q -w n1 -n2 : -w n2 -n2", "", ""),
        ("flurm salloc -Q -N2 -n4", "-N1", "-N1"),
        ("", "-w n1", "-w n2"),
    ):
        line = f"{job} flurm srun -Q {first} {{}} : {second} -n2 {{}}".format
        assert site.does(f"{line(f'-n1 {WHO}', WHO)} | sort") == ALL
        assert site.does(f"{line('--mpi=pmi2 -n2 ./sum', './sum')} | sort") == SUMS
        assert site.does(f"echo in | {line('-n1 -l cat', 'cat')} | sort") == "0: in\n1: in\n2: in\n"
        assert site.tries(line("-n1 -K sleep 600", "false")).exit == 143
        assert site.tries(line("-n1 sh -c 'scancel $SLURM_JOB_ID.0; sleep 600'", "sleep 600")).exit == 137
