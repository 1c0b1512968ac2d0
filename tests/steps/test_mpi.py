"""Debian's Open MPI and MPICH, unmodified, over two machines."""

import shutil
from pathlib import Path

import pytest

from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(
        not all(map(shutil.which, ("mpicc.openmpi", "mpicc.mpich"))), reason="`make slurm` installs MPI"
    ),
]
SUMS = "0 n1 6\n1 n1 6\n2 n2 6\n3 n2 6\n"


def build(site, library):
    site.does(f"mpicc.{library} -o sum {Path(__file__).with_name('sum.c')}")


def test_both_kinds_are_listed(site, srun):
    assert {"none", "pmi2", "pmix"} <= set(site.does(f"{srun} --mpi=list 2>&1").split())


def test_open_mpi_by_pmix(site, srun):
    build(site, "openmpi")
    assert site.does(f"{srun} --mpi=pmix -N2 -n4 ./sum | sort") == SUMS


def test_mpich_by_pmi2(site, srun):
    build(site, "mpich")
    assert site.does(f"{srun} --mpi=pmi2 -N2 -n4 ./sum | sort") == SUMS


@thorough_only
@pytest.mark.parametrize("library", ["openmpi", "mpich"])
def test_mpirun_starts_its_daemons_through_srun(site, library):
    build(site, library)
    assert site.does(f"sbatch -Q -W -N2 -n4 -o out --wrap 'mpirun.{library} ./sum'; sort out") == SUMS


@thorough_only
@pytest.mark.parametrize(
    ("options", "sums"), [("-w n2 -n2", "0 n2 1\n1 n2 1\n"), ("-N2 -n3 -m cyclic", "0 n1 3\n1 n2 3\n2 n1 3\n")]
)
def test_pmix_wherever_the_tasks_lie(site, options, sums):
    build(site, "openmpi")
    assert site.does(f"srun --mpi=pmix {options} ./sum | sort") == sums


@thorough_only
def test_a_task_that_aborts_ends_all_of_them(site):
    build(site, "openmpi")
    done = site.tries("srun --mpi=pmix -N2 -n4 ./sum abort")
    assert done.exit == 7 and "task 3 has aborted the step with status 7" in done.stderr, done


def test_the_pmix_server_is_the_users_and_leaves_nothing_behind(site):
    folder, *users = site.does("srun --mpi=pmix sh -c 'echo $PMIX_SERVER_TMPDIR; ps -o user= --ppid $PPID'").split()
    assert users == ["alice", "alice"]
    assert folder.startswith("/tmp/flurm-step-") and not Path(folder).exists()


def test_mpich_across_the_parts_of_a_heterogeneous_job(site):
    build(site, "mpich")
    assert site.does("srun -Q --mpi=pmi2 -w n1 -n2 ./sum : -w n2 -n2 ./sum | sort") == SUMS


@thorough_only
def test_a_step_that_is_cancelled_as_its_pmix_server_starts_does_not_blame_that(site):
    cancel = "printf '#!/bin/sh\\nscancel $SLURM_JOB_ID.0' > cancel; chmod +x cancel"
    done = site.tries(f"{cancel}; srun --mpi=pmix --prolog=$PWD/cancel -N2 sleep 20")
    assert done.stderr and "mpi/pmix" not in done.stderr, done


@thorough_only
@pytest.mark.parametrize(("wish", "said"), [("publish", "Publish_name"), ("abort", "aborted the step: status 7")])
def test_mpich_is_understood_and_understands_a_refusal(site, wish, said):
    build(site, "mpich")
    done = site.tries(f"srun --mpi=pmi2 -n2 ./sum {wish}")
    assert done.exit and said in done.stderr, done


@thorough_only
@pytest.mark.parametrize(("nodes", "status"), [(1, 3), (2, 3), (2, 0)])
def test_nobody_waits_for_a_task_that_has_ended_without_finalizing(site, srun, nodes, status):
    build(site, "openmpi")
    done = site.tries(f"{srun} --mpi=pmix -N{nodes} -n2 ./sum exit {status}", timeout_s=20)
    assert done.exit == 137 and "task 1 exited without MPI_Finalize" in done.stderr, done


@thorough_only
def test_a_task_that_has_finalized_leaves_the_others_their_time(site):
    build(site, "openmpi")
    assert site.does("srun --mpi=pmix -N2 sh -c './sum; sleep $SLURM_PROCID; echo late'").count("late") == 2
