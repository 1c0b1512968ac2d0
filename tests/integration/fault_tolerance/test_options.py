"""End-to-end tests of each way to give fault tolerance options, and of `flurm retry`."""

import asyncio
import http.client
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from datetime import timedelta

import pytest

import flurm
from tests.support.upgrade.releases import SECOND_RELEASE, unpack_release
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.usefixtures("flurm_cluster")]

PARTITIONS = """
[[flurm.partitions]]
name = "plain"
default = true
[[flurm.partitions]]
name = "safe"
[flurm.partition_defaults.safe]
retries = 2
stall_timeout = "1h"
"""
FAILS_TWICE = 'echo "run ${SLURM_RESTART_COUNT:=0}"; sleep 1; [ $SLURM_RESTART_COUNT = 2 ]'
THREE_RUNS = ["run 0", "run 1", "run 2"]


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 2, "toml": PARTITIONS}


@pytest.fixture(autouse=True)
def _work_dir(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*argv, script=None):
    return subprocess.run(argv, input=script, capture_output=True, text=True, timeout=120, check=False)


def cli(*args, script=None):
    return run(sys.executable, "-P", "-m", "flurm.cli.main", *map(str, args), script=script)


def runs_in(output):
    return [line for line in output.splitlines() if line.startswith("run ")]


def test_submit_combines_command_line_script_and_partition(tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#FLURM --retries=5 --fence --retry-on=3\ntrue\n")
    job_id = int(cli("submit", "--parsable", "-H", "-p", "safe", "--retries", 7, "--no-fence", "job.sh").stdout)
    assert "#FLURM --retries=7 --retry-on=3 --no-fence --stall-timeout=3600s" in cli("show", job_id).stdout
    assert "invalid value 'x' for --retries" in cli("submit", "--retries=x", "true").stderr


def test_python_keywords():
    job = flurm.submit("true", hold=True, retries=1, retry_on=["oom", 3], retry_delay=timedelta(seconds=9), fence=False)
    assert job.info().fault_tolerance == "--retries=1 --retry-on=oom,3 --retry-delay=9s --no-fence"
    job = asyncio.run(flurm.aio.submit("true", hold=True, array=range(3), max_failures=2)).blocking
    assert job.info().fault_tolerance == "--max-failures=2"
    assert flurm.submit("true", partition="safe", requeue=False).info().fault_tolerance is None
    with pytest.raises(ValueError, match="line 2"):
        flurm.submit("#!/bin/sh\n#FLURM --retries=many\n")


def test_executor_retries_are_not_job_retries():
    with flurm.Executor(max_workers=1, retries=4, partition="safe") as executor:
        assert flurm.job(executor.submit(os.getenv, "SLURM_JOB_ID").result(60)).info().fault_tolerance is None


@pytest.mark.skipif(not shutil.which("sbatch"), reason="needs Slurm's sbatch")
def test_slurm_sbatch_honours_lines_and_shows_errors():
    job_id = int(run("sbatch", "--parsable", "-H", script="#!/bin/sh\n#FLURM --retries=2\ntrue\n").stdout)
    assert "SystemComment=#FLURM --retries=2" in run("scontrol", "show", "job", str(job_id)).stdout
    result = run("sbatch", script="#!/bin/sh\n\n#FLURM --retrys=2\ntrue\n")
    assert result.returncode and "#FLURM on line 3 of the script: unknown option '--retrys'" in result.stderr


@pytest.mark.parametrize("sbatch", [("sbatch",), (sys.executable, "-P", "-m", "flurm.cli.main", "sbatch")])
def test_sbatch_reports_misplaced_lines_and_cr_line_breaks(sbatch):
    if not shutil.which(sbatch[0]):
        pytest.skip("needs Slurm's sbatch")
    result = run(*sbatch, "--parsable", "-H", script="#!/bin/sh\nset -e\n#FLURM --fence\n")
    assert "warning: #FLURM on line 3 of the script is ignored" in result.stderr
    assert flurm.job(int(result.stdout)).info().fault_tolerance is None
    result = run(*sbatch, script="#!/bin/sh\r#FLURM --fence\rtrue\r")
    assert result.returncode and "uses \\r for line breaks" in result.stderr


def test_rest_honours_lines_and_shows_errors(flurm_cluster, tmp_path):
    def post(line):
        job = {"script": f"#!/bin/sh\n{line}\n", "environment": ["A=b"], "current_working_directory": str(tmp_path)}
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.connect(str(flurm_cluster.config.parent / "state" / "rest.sock"))
            connection.request(
                "POST", "/slurm/v0.0.42/job/submit", json.dumps({"job": job}), {"Content-Type": "application/json"}
            )
            return json.load(connection.getresponse())

    assert flurm.job(post("#FLURM --retries=2")["job_id"]).info().fault_tolerance == "--retries=2"
    assert "line 2 of the script" in str(post("#FLURM --retries=x")["errors"])


def test_older_controller_is_not_left_to_ignore_options(tmp_path):
    program = "import flurm\nwith flurm.testing.cluster() as it: print(it.config, flush=True); input()"
    environment = os.environ | {"PYTHONPATH": str(unpack_release(tmp_path, SECOND_RELEASE))}
    argv = [sys.executable, "-P", "-c", program]
    with subprocess.Popen(argv, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as old:
        config = old.stdout.readline().strip()
        with pytest.raises(flurm.Refused, match="older release"):
            flurm.Cluster(config).submit("true", retries=1)
        assert "older release" in cli("--config", config, "sbatch", script="#!/bin/sh\n#FLURM --fence\n").stderr
        old.communicate("\n")


def test_heterogeneous_job_is_retried_after_a_failure_and_a_stall():
    script = (
        "#!/bin/sh\n#FLURM --retries=3 --retry-delay=0 --stall-timeout=3s\n#SBATCH -n1\n#SBATCH hetjob\n#SBATCH -n1\n"
    )
    script += "case ${SLURM_RESTART_COUNT:-0} in 0) exit 1;; 1) sleep 600;; esac\n"
    job = flurm.job(int(cli("sbatch", "--parsable", script=script).stdout))
    assert job.wait(90) == 0 and job.info().restarts >= 2


def test_run_follows_retries():
    result = cli("run", "--retries=2", "--retry-delay=0", FAILS_TWICE)
    assert (result.returncode, runs_in(result.stdout)) == (0, THREE_RUNS)


@pytest.mark.parametrize(
    "follow",
    [
        lambda job: runs_in(cli("logs", "-f", job).stdout) == THREE_RUNS,
        lambda job: runs_in("".join(job.follow())) == THREE_RUNS,
        lambda job: cli("wait", job).stdout == f"{job} COMPLETED 0\n",
        lambda job: job.wait(120) == 0 and job.info().restarts == 2,
    ],
    ids=["logs", "Job.follow", "wait", "Job.wait"],
)
def test_client_follows_retries(follow):
    assert follow(flurm.submit(FAILS_TWICE, partition="safe", retry_delay=0))


def test_retry_submits_failed_tasks_with_same_script_environment_and_options(tmp_path):
    command = 'echo "$WORD $SLURM_CPUS_PER_TASK"; [ -e fixed ] || exit $((SLURM_ARRAY_TASK_ID % 2))'
    first = flurm.submit(command, array="0-4%3", cpus=2, env={"WORD": "é"}, max_failures=9, hold=True)
    assert "has not ended yet" in cli("retry", first).stderr
    first.task(4).cancel()
    cli("scontrol", "release", first)
    assert first.wait(120) == 1
    (tmp_path / "fixed").touch()
    second = flurm.job(int(cli("retry", "--parsable", first).stdout))
    assert second.wait(120) == 0
    assert {task.task_id: task.output() for task in second.tasks()} == {1: "é 2\n", 3: "é 2\n"}
    assert second.info().fault_tolerance == "--max-failures=9"
    assert "ArrayTaskThrottle=3" in cli("scontrol", "show", "job", second).stdout
    assert "nothing to retry" in cli("retry", second).stderr
    assert cli("retry", "--cancelled", first).stdout.endswith(f"to retry {first}_[1,3-4]\n")


def test_retry_submits_plain_job():
    first = flurm.submit("test -e once || { touch once; exit 4; }")
    assert first.wait(120) == 4
    assert flurm.job(int(cli("retry", "--parsable", first).stdout)).wait(120) == 0


def test_retry_says_that_script_is_no_longer_stored():
    with flurm.testing.cluster(toml="min_job_age = 2\njob_retention = 0"):
        job, deadline_s = flurm.submit("false"), time.monotonic() + 120
        while flurm.jobs(state="all") and time.monotonic() < deadline_s:
            time.sleep(0.2)
        result = cli("retry", job)
        assert result.returncode == 1 and "no longer stored" in result.stderr
