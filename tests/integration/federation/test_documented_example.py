"""Run the example of docs/administration/multi-cluster.md, and check what it says about unavailable members."""

import re
from pathlib import Path

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

PAGE = (Path(__file__).parents[3] / "docs/administration/multi-cluster.md").read_text()
*FILES, STARTUP, _, FEDERATE = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)

pytestmark = thorough_only


def run_shell(sandbox: Sandbox, lines: str) -> str:
    """Run shell lines in the sandbox, assert that they succeed and return stdout."""
    result = sandbox.run(f"set -e; {lines}", env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=180)
    assert result.exit == 0, (result, sandbox.run("tail -n 20 $(find /var/l* /var/spool -name '*.log')").stdout)
    return result.stdout


@pytest.fixture(scope="module")
def example():
    """Set up the documented federation and yield (sandbox, output of its commands)."""
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with Sandbox() as sandbox:
        run_shell(sandbox, "for each in /var/lib /var/log /var/spool /etc/munge; do mount -t tmpfs tmpfs $each; done")
        run_shell(sandbox, f"cp {MUNGE_KEY} /etc/munge/")
        for text in FILES:
            sandbox.write(text.split()[1], text)
        yield sandbox, run_shell(sandbox, STARTUP + FEDERATE)


def test_the_first_configuration_works(example):
    sandbox, output = example
    assert "flurm_line_2" in run_shell(sandbox, "flurm tree")
    assert "west" in output.splitlines() and re.search(r"67108865 .* R .* east1", output)


def test_clients_follow_job_to_sibling_that_runs_it(example):
    output = run_shell(
        example[0],
        """
        flurm run 'echo $SLURM_CLUSTER_NAME; exit 3' || echo $?
        job=$(flurm sbatch --parsable -o /dev/null --wrap 'sleep 600')
        until flurm squeue -h -t revoked -a | grep -q $job; do sleep 0.5; done
        flurm srun --overlap --jobid $job printenv SLURMD_NODENAME
        flurm sstat -nP -o jobid $job.batch | cut -d. -f2
        flurm sbcast -j $job /etc/hostname copied && ls copied
        python -c "import flurm; j = flurm.Cluster().job($job); print(j.state); j.cancel(); j.wait(); print(j.state)"
        """,
    )
    assert output.split() == ["west", "3", "west1", "batch", "copied", "RUNNING", "CANCELLED"]


def test_frozen_sibling_blocks_only_its_own_jobs_and_recovers(example):
    sandbox, _ = example
    west = "env SLURM_CONF=/etc/slurm/west.conf"
    output = run_shell(
        sandbox,
        f"""
        {west} flurm sbatch -M west -J blocker -o /dev/null --wrap 'sleep 600' > /dev/null
        until {west} flurm squeue -h -t running | grep -q blocker; do sleep 0.5; done
        flurm sbatch -J theirs -o /dev/null --wrap 'echo $SLURM_CLUSTER_NAME >> theirs' > /dev/null
        until {west} flurm squeue -h | grep -q theirs; do sleep 0.5; done
        kill -STOP $(cat /run/east.pid)
        {west} flurm scancel -n blocker
        {west} flurm srun -Q printenv SLURM_CLUSTER_NAME
        {west} flurm squeue -h -n theirs -o %r
        kill -CONT $(cat /run/east.pid)
        until [ -s theirs ]; do sleep 0.5; done; cat theirs
        flurm sacctmgr -i modify cluster west set fedstate=drain+remove > /dev/null
        while flurm scontrol show federation | grep -q west; do sleep 0.5; done
        """,
    )
    assert output.split() == ["west", "FedJobLock", "west"]
