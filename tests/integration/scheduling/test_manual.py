"""Run the examples of docs/administration/scheduling.md on a real cluster."""

import os
import re
import shutil
from pathlib import Path

import pytest

from flurm.core.jobs.warning_signal import STARTUP_GRACE_S
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.scheduling.scenario import SHELL_FUNCTIONS
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
PAGE = (Path(__file__).parents[3] / "docs/administration/scheduling.md").read_text()
SITE_EXAMPLES = Path(__file__).parents[3] / "examples/site"
FLURM_CLI = "FLURM_CONF=/mnt/cluster/flurm.toml flurm"


def code_blocks(language):
    return re.findall(f"```{language}\n(.*?)```", PAGE, re.S)


@pytest.fixture(scope="module")
def configured_cluster():
    """Start a cluster with the page's configuration and run its setup commands."""
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(
        Deployment("embedded", controller="flurm"), conf=tuple("".join(code_blocks("ini")).splitlines())
    ) as started:
        started.check_output("set -e\n" + "".join(code_blocks("sh")))
        yield started


@pytest.fixture
def cluster(configured_cluster):
    """Yield the shared cluster and cancel its jobs after the test."""
    yield configured_cluster
    configured_cluster.check_output(SHELL_FUNCTIONS + "clear")


def wait_for_output(cluster, command, text, user="root"):
    cluster.check_output(f"{SHELL_FUNCTIONS}until {command} | grep -q '{text}'; do sleep 0.1; done", user)


def test_documented_examples_work_together(cluster):
    cluster.check_output(
        SHELL_FUNCTIONS + "job spare -p spare -c 2 -t 60; job more -p spare -t 60; job long -p spare -t 600", "bob"
    )
    wait_for_output(cluster, "queue", "long PENDING ReqNodeNotAvail, Reserved for maintenance")
    assert cluster.check_output("squeue -ht R -o %j") == "spare\n", "the other node is for short jobs"
    cluster.check_output(SHELL_FUNCTIONS + "job one -p quick; job two -p quick; job usual -t 30", "alice")
    wait_for_output(cluster, "queue", "usual RUNNING")
    wait_for_output(cluster, "queue", "spare PENDING")
    wait_for_output(
        cluster, "flurm why $(id_of two)", "QOS quick has the limit MaxJobsPerUser=1, with 1 already used", "alice"
    )
    assert "belongs to another user" in cluster.try_run(SHELL_FUNCTIONS + "flurm why $(id_of two)", "bob").stderr
    assert "0.600000" in cluster.check_output("sshare -A physics") and "FAIRSHARE" in cluster.check_output("sprio")
    names = [
        line.split()[5] for line in cluster.check_output(f"{FLURM_CLI} plan --days 7").splitlines() if line[0].isdigit()
    ]
    assert names.index("one") < names.index("two") < names.index("repair") < names.index("long")
    fetch_script = "import sys, urllib.request as u; print(u.build_opener(u.ProxyHandler({})).open(sys.argv[1]).read())"
    assert "MaxJobsPerUser=1" in cluster.check_output(
        SHELL_FUNCTIONS + f'python -c "{fetch_script}" http://127.0.0.1:9090/jobs/$(id_of two)'
    )
    cluster.check_output(code_blocks("console")[0].splitlines()[1].removeprefix("$ "))
    assert "utilisation" in cluster.check_output(
        "flurm simulate --workload month --config /etc/slurm/slurm.conf --shares physics=3"
    )


ITERATIONS = [str(each) for each in range(1, STARTUP_GRACE_S + 6)]
"""Each iteration takes one second."""


def run_with_checkpoint(cluster, script, args, user, output):
    """Run a job, shorten its time limit so that it requeues itself, and return the numbers that it printed."""
    cluster.write("/mnt/script", script, mode=0o644)
    job = cluster.check_output(
        f"PATH=$PATH:{os.environ['PATH']} sbatch --parsable -t 5 /mnt/script {args}", user
    ).strip()
    wait_for_output(cluster, f"cat {output.format(job)}", "1", user)
    cluster.check_output(f"scontrol update job {job} timelimit=1")
    wait_for_output(cluster, "queue", "PENDING BeginTime")
    cluster.check_output(f"scontrol update job {job} timelimit=5 starttime=now")
    wait_for_output(cluster, f"sacct -XnP -j {job} -o state", "COMPLETED")
    return "".join(filter(str.isdigit, cluster.check_output(f"cat {output.format(job)}", user).splitlines()))


def test_job_checkpoints_itself_and_resumes(cluster):
    script = (SITE_EXAMPLES / "requeue.sh").read_text()
    assert run_with_checkpoint(cluster, script, ITERATIONS[-1], "alice", "slurm-{}.out") == "".join(ITERATIONS)


def test_criu_checkpoints_and_resumes_job(cluster):
    if not (criu := shutil.which("criu")) or cluster.try_run(f"{criu} check").exit:
        pytest.skip("needs a CRIU that works with this kernel")
    program = f"sh -c 'for i in {' '.join(ITERATIONS)}; do echo $i; sleep 1; done'"
    script = (SITE_EXAMPLES / "criu.sh").read_text()
    assert run_with_checkpoint(cluster, script, program, "root", "program.{}") == "".join(ITERATIONS)


def test_pending_job_shows_requested_node_range():
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("embedded", controller="flurm")) as test_cluster:
        test_cluster.check_output(SHELL_FUNCTIONS + "job first -N2 --exclusive; job range -N1-3")
        wait_for_output(test_cluster, "queue", "range PENDING Resources")
        assert test_cluster.check_output("squeue -h -n range -o %D") == "1\n"
        assert "NumNodes=1-3" in test_cluster.check_output(SHELL_FUNCTIONS + "scontrol show job $(id_of range)").split()
