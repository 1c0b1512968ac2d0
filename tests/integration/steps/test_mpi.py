"""Debian's unmodified Open MPI and MPICH across two hosts."""

import shutil
from pathlib import Path

import pytest

from tests.support.steps.two_node_cluster import MPI_SUMS, build_mpi_program
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(
        not all(map(shutil.which, ("mpicc.openmpi", "mpicc.mpich"))), reason="`make slurm` installs MPI"
    ),
    thorough_only,
]


def test_mpi_list_includes_pmi2_and_pmix(site, srun):
    assert {"none", "pmi2", "pmix"} <= set(site.check_output(f"{srun} --mpi=list 2>&1").split())


def test_open_mpi_runs_with_pmix(site, srun):
    build_mpi_program(site, "openmpi")
    assert site.check_output(f"{srun} --mpi=pmix -N2 -n4 ./sum | sort") == MPI_SUMS


def test_mpich_runs_with_pmi2(site, srun):
    build_mpi_program(site, "mpich")
    assert site.check_output(f"{srun} --mpi=pmi2 -N2 -n4 ./sum | sort") == MPI_SUMS


@pytest.mark.parametrize("library", ["openmpi", "mpich"])
def test_mpirun_starts_its_daemons_through_srun(site, library):
    build_mpi_program(site, library)
    assert site.check_output(f"sbatch -Q -W -N2 -n4 -o out --wrap 'mpirun.{library} ./sum'; sort out") == MPI_SUMS


@pytest.mark.parametrize(
    ("options", "sums"), [("-w n2 -n2", "0 n2 1\n1 n2 1\n"), ("-N2 -n3 -m cyclic", "0 n1 3\n1 n2 3\n2 n1 3\n")]
)
def test_pmix_works_with_any_task_layout(site, options, sums):
    build_mpi_program(site, "openmpi")
    assert site.check_output(f"srun --mpi=pmix {options} ./sum | sort") == sums


def test_mpi_abort_ends_all_tasks(site):
    build_mpi_program(site, "openmpi")
    result = site.try_run("srun --mpi=pmix -N2 -n4 ./sum abort")
    assert result.exit == 7 and "task 3 has aborted the step with status 7" in result.stderr, result


def test_pmix_server_runs_as_user_and_cleans_up(site):
    tmpdir, *users = site.check_output(
        "srun --mpi=pmix sh -c 'echo $PMIX_SERVER_TMPDIR; ps -o user= --ppid $PPID'"
    ).split()
    assert users == ["alice", "alice"]
    assert tmpdir.startswith("/tmp/flurm-step-") and not Path(tmpdir).exists()


def test_mpich_spans_hetjob_components(site):
    build_mpi_program(site, "mpich")
    assert site.check_output("srun -Q --mpi=pmi2 -w n1 -n2 ./sum : -w n2 -n2 ./sum | sort") == MPI_SUMS


def test_cancel_during_pmix_startup_reports_no_pmix_error(site):
    cancel = "printf '#!/bin/sh\\nscancel $SLURM_JOB_ID.0' > cancel; chmod +x cancel"
    result = site.try_run(f"{cancel}; srun --mpi=pmix --prolog=$PWD/cancel -N2 sleep 20")
    assert result.stderr and "mpi/pmix" not in result.stderr, result


@pytest.mark.parametrize(("action", "message"), [("publish", "Publish_name"), ("abort", "aborted the step: status 7")])
def test_mpich_abort_and_unsupported_publish_are_reported(site, action, message):
    build_mpi_program(site, "mpich")
    result = site.try_run(f"srun --mpi=pmi2 -n2 ./sum {action}")
    assert result.exit and message in result.stderr, result


@pytest.mark.parametrize(("nodes", "status"), [(1, 3), (2, 3), (2, 0)])
def test_exit_without_mpi_finalize_kills_step(site, srun, nodes, status):
    build_mpi_program(site, "openmpi")
    result = site.try_run(f"{srun} --mpi=pmix -N{nodes} -n2 ./sum exit {status}", timeout_s=20)
    assert result.exit == 137 and "task 1 exited without MPI_Finalize" in result.stderr, result


def test_exit_after_mpi_finalize_lets_other_tasks_finish(site):
    build_mpi_program(site, "openmpi")
    assert site.check_output("srun --mpi=pmix -N2 sh -c './sum; sleep $SLURM_PROCID; echo late'").count("late") == 2


def test_open_mpi_runs_with_direct_modex(site):
    build_mpi_program(site, "openmpi")
    variables = "OMPI_MCA_pmix_base_async_modex=1 OMPI_MCA_pmix_base_collect_data=0"
    assert site.check_output(f"{variables} srun --mpi=pmix -N2 -n4 ./sum | sort") == MPI_SUMS


@pytest.mark.parametrize(
    "call", ["spawn", pytest.param("accept", marks=thorough_only), pytest.param("connect", marks=thorough_only)]
)
def test_unsupported_collective_call_ends_the_step(site, call):
    build_mpi_program(site, "openmpi", "dynamic")
    result = site.try_run(f"srun --mpi=pmix -N2 -n4 ./dynamic {call}")
    assert result.exit == 137, result
    assert f"task 0 has called MPI_Comm_{call}, which srun does not support" in result.stderr


@pytest.mark.parametrize(
    ("library", "tasks", "call"),
    [("openmpi", 1, "spawn"), ("openmpi", 2, "publish"), ("openmpi", 2, "lookup"), ("mpich", 2, "spawn")],
)
def test_unsupported_call_returns_an_error_if_no_other_task_waits_for_it(site, library, tasks, call):
    build_mpi_program(site, library, "dynamic")
    kind = "pmix" if library == "openmpi" else "pmi2"
    assert site.check_output(f"srun --mpi={kind} -n{tasks} ./dynamic {call}") == f"{call} failed\n" * tasks


def test_spawn_works_under_mpirun(site):
    build_mpi_program(site, "openmpi", "dynamic")
    output = site.check_output("sbatch -QW -n2 -N1 -o out --wrap 'mpirun.openmpi -n 1 ./dynamic spawn'; sort out")
    assert output == "child succeeded\nspawn succeeded\n"


def test_unimplemented_pmix_calls_return_errors(site):
    build_mpi_program(site, "openmpi", "pmix_calls", "$(pkg-config --cflags --libs pmix)")
    calls = ["allocate", "connect", "control", "disconnect", "group", "lookup", "publish", "unpublish"]
    output = site.check_output("srun --mpi=pmix -N2 -n4 ./pmix_calls | sort")
    assert output == "".join(f"{call} failed\n" * 4 for call in calls)
