"""A user's profile, output, processes and allocations: those of root neither run them nor wait for them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from actors.net.agent_sruns import AT_ONCE_S
from tests.slurm.flurm_cluster import spawn, start_flurm
from tests.slurm.real_slurmd import await_job, await_node, await_text, submit
from tests.slurm.sandbox import Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

LOGIN = """
(cat /etc/shadow; echo 'alice:*:19000:0:99999:7:::') > /mnt/etc/shadow
mount --bind /mnt/etc/shadow /etc/shadow
"""
"""With it `su - alice` works inside."""
PROFILE = """\
echo $(ulimit -n) $(ps -o user= -p $PPID) > ~/seen
exec sleep 600
"""


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """A FLURM controller and its node n1."""
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Sandbox() as made:
        assert made.run(LOGIN).exit == 0
        start_flurm(made, slurm_conf(), nodes=("n1",))
        await_node(made, "n1")
        yield made


def test_a_profile_runs_within_the_limits_of_its_job_which_can_be_cancelled_meanwhile(sandbox: Sandbox) -> None:
    sandbox.write("/mnt/alice/.profile", PROFILE, "alice")
    limits = {"SLURM_RLIMIT_NOFILE": "77"}  # sbatch itself leaves them out where it is told --get-user-env
    sent = sandbox.run("sbatch --parsable --get-user-env --wrap true", "alice", env=limits)
    assert await_text(sandbox, "/mnt/alice/seen", "\n") == "77 alice\n"
    sandbox.run(f"scancel {sent.stdout}", "alice")
    await_job(sandbox, sent.stdout.strip(), "CANCELLED", deadline_s=5)


def test_a_job_whose_output_is_a_pipe_that_nobody_reads_can_be_cancelled(sandbox: Sandbox) -> None:
    assert sandbox.run("mkfifo pipe", "alice").exit == 0
    job = submit(sandbox, "-o pipe", "true")
    await_job(sandbox, job, "RUNNING")
    sandbox.run(f"scancel {job}", "alice")
    await_job(sandbox, job, "CANCELLED", deadline_s=5)
    await_node(sandbox, "n1", deadline_s=5)


def test_whoever_has_the_number_of_a_lost_jobs_session_by_now_is_not_killed_for_it(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-J lost --no-requeue", "exec sleep 600")
    await_job(sandbox, job, "RUNNING")
    session = int(sandbox.run("until ps -u alice -o sid= | grep -m 1 .; do sleep 0.1; done").stdout)
    of_node = "ps -eo pid=,args= | grep -E '[n]1.toml|[f]lurm.node' | awk '{print $1}'"
    sandbox.run(f"kill -KILL $({of_node}) $(ps -s {session} -o pid=)")
    sandbox.run(f"while [ -e /proc/{session} ]; do sleep 0.1; done", timeout_s=5)
    sandbox.run(f"echo {session - 1} > /proc/sys/kernel/ns_last_pid; setsid sleep 700 > /dev/null 2>&1 &")
    spawn(sandbox, "n1")
    await_job(sandbox, job, "FAILED", "NODE_FAIL", "CANCELLED")
    assert "700" in sandbox.read(f"/proc/{session}/cmdline")


@thorough_only
def test_an_allocation_for_which_nobody_waits_any_more_is_given_back(sandbox: Sandbox) -> None:
    job = submit(sandbox, "--exclusive", "sleep 300")
    await_job(sandbox, job, "RUNNING")
    left = "salloc -J left sleep 300 2> told & until grep -sq queued told; do sleep 0.1; done; kill -KILL $!; wait"
    assert "PENDING" in sandbox.run(f"{left}; squeue -h -n left -o %T", "alice").stdout
    sandbox.run(f"sleep {AT_ONCE_S + 1}; scancel {job}")
    give_back = "until squeue -h -t all -n left -o %T | grep CANCELLED; do sleep 0.2; done"
    assert sandbox.run(f"timeout 15 sh -c '{give_back}'", "alice").exit == 0
