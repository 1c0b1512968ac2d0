"""Tests of `flurm.testing` and its fixture as another project's tests use them."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

import flurm
from tests.support.api import doc_examples
from tests.support.api.polling import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only


def have_exited(processes):
    return not any(process.is_running() and process.status() != psutil.STATUS_ZOMBIE for process in processes)


def test_other_project_finds_fixture_and_each_test_starts_empty(tmp_path):
    block_example, fixture_example = doc_examples.PYTEST_EXAMPLES
    (tmp_path / "train.py").write_text("print('trained')\n")
    (tmp_path / "test_theirs.py").write_text(
        f"import os, flurm, pytest\n{fixture_example}\n"
        "def test_one_leaves_a_job(flurm_cluster):\n    flurm.submit('sleep 1000')\n"
        "def test_the_next_finds_none(flurm_cluster):\n    assert flurm.jobs() == []\n"
        f"def test_outside_of_it_all_is_as_before():\n    exec({block_example!r})\n"
        "    assert (os.environ['SLURM_JOB_ID'], os.environ.get('FLURM_CONF')) == ('77', None)\n"
    )
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "SLURM_JOB_ID": "77", "SBATCH_PARTITION": "big"}
    result = subprocess.run(
        [sys.executable, "-m", "pytest"], cwd=tmp_path, env=variables, capture_output=True, text=True
    )
    assert " 4 passed in" in result.stdout, result.stdout


def test_cluster_is_cleaned_up_when_program_is_killed(tmp_path):
    source = (
        "import flurm\nwith flurm.testing.cluster() as it:\n"
        "    print(it.config, next(flurm.submit('echo $$; exec sleep 1000').follow()), end='', flush=True); input()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", source], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        config, job = program.stdout.readline().split()
        processes = [psutil.Process(int(job)), *psutil.Process(program.pid).children(recursive=True)]
        program.kill()
    wait_until(lambda: have_exited(processes))
    assert len(processes) > 3 and not Path(config).parent.exists()


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"toml": "min_job_ag = 1"}, flurm.Error, "did you mean min_job_age"),
        ({"mem": "lots"}, flurm.Error, "lots"),
        ({"cores": 2}, TypeError, "the options are nodes, cpus"),
    ],
)
def test_invalid_cluster_options_give_clear_error(options, error, message):
    with pytest.raises(error, match=message), flurm.testing.cluster(**options):
        pass


def test_open_executor_is_shut_down_with_its_cluster(tmp_path):
    with flurm.testing.cluster():
        executor = flurm.Executor(chdir=tmp_path, hold=True)
        future = executor.submit(abs, -1)
    try:
        assert future.cancelled() and executor.jobs == []
    finally:
        executor.abort()


@pytest.mark.parametrize("commands", [["stop"], ["stop", "start"], ["scontrol shutdown"]])
def test_cluster_is_cleaned_up_after_test_stops_or_restarts_daemons(tmp_path, commands):
    with flurm.testing.cluster() as cluster:
        processes = [psutil.Process(int(next(flurm.submit("echo $$; exec sleep 1000", chdir=tmp_path).follow())))]
        for command in commands:
            subprocess.run([sys.executable, "-m", "flurm.cli.main", *command.split()], check=True)
        processes += [
            process
            for process in psutil.process_iter(["cmdline"])
            if str(cluster.config) in (process.info["cmdline"] or ())
        ]
    wait_until(lambda: have_exited(processes))
