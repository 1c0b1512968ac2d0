"""End-to-end tests of heterogeneous steps (`A : B`) with FLURM's srun and salloc."""

import pytest

from tests.support.steps.two_node_cluster import MPI_SUMS, build_mpi_program
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

PRINT_RANK = "sh -c 'echo $SLURM_PROCID/$SLURM_NTASKS $SLURMD_NODENAME $SLURM_STEP_NODELIST'"
ALL_RANKS = "0/3 n1 n[1-2]\n1/3 n2 n[1-2]\n2/3 n2 n[1-2]\n"


def test_hetjob_script_runs_one_step_across_both_components(site, srun):
    script = (
        f"#!/bin/sh\n#SBATCH -w n1\n#SBATCH hetjob\n#SBATCH -w n2 -n2\n{srun} -o a {PRINT_RANK} : -o b {PRINT_RANK}"
    )
    site.check_output(f"cat > job <<'END'\n{script}\nEND\nflurm sbatch -W job")
    assert site.check_output("cat a; sort b") == ALL_RANKS


def test_het_step_runs_in_hetjob_in_plain_job_and_standalone(site):
    build_mpi_program(site, "mpich")
    for job, first, second in (
        ("flurm salloc -Q -w n1 -n2 : -w n2 -n2", "", ""),
        ("flurm salloc -Q -N2 -n4", "-N1", "-N1"),
        ("", "-w n1", "-w n2"),
    ):
        line = f"{job} flurm srun -Q {first} {{}} : {second} -n2 {{}}".format
        assert site.check_output(f"{line(f'-n1 {PRINT_RANK}', PRINT_RANK)} | sort") == ALL_RANKS
        assert site.check_output(f"{line('--mpi=pmi2 -n2 ./sum', './sum')} | sort") == MPI_SUMS
        assert site.check_output(f"echo in | {line('-n1 -l cat', 'cat')} | sort") == "0: in\n1: in\n2: in\n"
        assert site.try_run(line("-n1 -K sleep 600", "false")).exit == 143
        assert site.try_run(line("-n1 sh -c 'scancel $SLURM_JOB_ID.0; sleep 600'", "sleep 600")).exit == 137
