"""`flurm.testing` and its fixture, as somebody else's tests use them."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

import flurm
from tests.api import manual
from tests.api.waiting import until
from tests.thorough import thorough_only

pytestmark = thorough_only


def are_gone(processes):
    return not any(each.is_running() and each.status() != psutil.STATUS_ZOMBIE for each in processes)


def test_another_projects_tests_find_the_fixture_and_each_begins_without_jobs(tmp_path):
    in_a_block, with_the_fixture = manual.OF_TESTS
    (tmp_path / "train.py").write_text("print('trained')\n")
    (tmp_path / "test_theirs.py").write_text(
        f"import os, flurm, pytest\n{with_the_fixture}\n"
        "def test_one_leaves_a_job(flurm_cluster):\n    flurm.submit('sleep 1000')\n"
        "def test_the_next_finds_none(flurm_cluster):\n    assert flurm.jobs() == []\n"
        f"def test_outside_of_it_all_is_as_before():\n    exec({in_a_block!r})\n"
        "    assert (os.environ['SLURM_JOB_ID'], os.environ.get('FLURM_CONF')) == ('77', None)\n"
    )
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "SLURM_JOB_ID": "77", "SBATCH_PARTITION": "big"}
    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert " 4 passed in" in done.stdout, done.stdout


def test_nothing_is_left_of_the_cluster_of_a_program_that_is_killed(tmp_path):
    source = (
        "import flurm\nwith flurm.testing.cluster() as it:\n"
        "    print(it.config, next(flurm.submit('echo $$; exec sleep 1000').follow()), end='', flush=True); input()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", source], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        config, job = program.stdout.readline().split()
        started = [psutil.Process(int(job)), *psutil.Process(program.pid).children(recursive=True)]
        program.kill()
    until(lambda: are_gone(started))
    assert len(started) > 3 and not Path(config).parent.exists()


@pytest.mark.parametrize(
    ("shape", "error", "said"),
    [
        ({"toml": "min_job_ag = 1"}, flurm.Error, "did you mean min_job_age"),
        ({"mem": "lots"}, flurm.Error, "lots"),
        ({"cores": 2}, TypeError, "the options are nodes, cpus"),
    ],
)
def test_a_cluster_that_cannot_be_says_why(shape, error, said):
    with pytest.raises(error, match=said), flurm.testing.cluster(**shape):
        pass


def test_an_executor_that_was_left_open_ends_with_its_cluster_and_keeps_no_program_from_ending(tmp_path):
    with flurm.testing.cluster():
        executor = flurm.Executor(chdir=tmp_path, hold=True)
        future = executor.submit(abs, -1)
    try:
        assert future.cancelled() and executor.jobs == []
    finally:
        executor.abort()


@pytest.mark.parametrize("commands", [["stop"], ["stop", "start"], ["scontrol shutdown"]])
def test_nothing_is_left_of_a_cluster_whose_daemons_a_test_has_stopped_or_started(tmp_path, commands):
    with flurm.testing.cluster() as it:
        started = [psutil.Process(int(next(flurm.submit("echo $$; exec sleep 1000", chdir=tmp_path).follow())))]
        for command in commands:
            subprocess.run([sys.executable, "-m", "flurm.cli.main", *command.split()], check=True)
        started += [each for each in psutil.process_iter(["cmdline"]) if str(it.config) in (each.info["cmdline"] or ())]
    until(lambda: are_gone(started))
