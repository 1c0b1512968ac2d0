"""Root daemons neither run nor block on a user's profile, output file, processes or allocations."""

from collections.abc import Iterator

import pytest

from flurm.controller.agent.srun_callbacks import IMMEDIATE_START_S
from tests.support.slurm.flurm_cluster import spawn_daemon, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import submit, wait_for_file_text, wait_for_job_state, wait_for_node_state
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

ENABLE_LOGIN = """
(cat /etc/shadow; echo 'alice:*:19000:0:99999:7:::') > /mnt/etc/shadow
mount --bind /mnt/etc/shadow /etc/shadow
"""
"""Makes `su - alice` work in the sandbox."""
PROFILE = """\
echo $(ulimit -n) $(ps -o user= -p $PPID) > ~/seen
exec sleep 600
"""


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """Start a FLURM controller with the node n1."""
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as box:
        assert box.run(ENABLE_LOGIN).exit == 0
        start_flurm(box, slurm_conf(), nodes=("n1",))
        wait_for_node_state(box, "n1")
        yield box


def test_profile_runs_under_job_limits_and_can_be_cancelled(sandbox: Sandbox) -> None:
    sandbox.write("/mnt/alice/.profile", PROFILE, "alice")
    limits = {"SLURM_RLIMIT_NOFILE": "77"}  # sbatch omits the limits with --get-user-env.
    submission = sandbox.run("sbatch --parsable --get-user-env --wrap true", "alice", env=limits)
    assert wait_for_file_text(sandbox, "/mnt/alice/seen", "\n") == "77 alice\n"
    sandbox.run(f"scancel {submission.stdout}", "alice")
    wait_for_job_state(sandbox, submission.stdout.strip(), "CANCELLED", timeout_s=5)


def test_job_blocked_on_unread_output_fifo_can_be_cancelled(sandbox: Sandbox) -> None:
    assert sandbox.run("mkfifo pipe", "alice").exit == 0
    job = submit(sandbox, "-o pipe", "true")
    wait_for_job_state(sandbox, job, "RUNNING")
    sandbox.run(f"scancel {job}", "alice")
    wait_for_job_state(sandbox, job, "CANCELLED", timeout_s=5)
    wait_for_node_state(sandbox, "n1", timeout_s=5)


@thorough_only
def test_process_reusing_session_id_of_lost_job_is_not_killed(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-J lost --no-requeue", "exec sleep 600")
    wait_for_job_state(sandbox, job, "RUNNING")
    session = int(sandbox.run("until ps -u alice -o sid= | grep -m 1 .; do sleep 0.1; done").stdout)
    list_node_pids = "ps -eo pid=,args= | grep -E '[n]1.toml|[f]lurm.node' | awk '{print $1}'"
    sandbox.run(f"kill -KILL $({list_node_pids}) $(ps -s {session} -o pid=)")
    sandbox.run(f"while [ -e /proc/{session} ]; do sleep 0.1; done", timeout_s=5)
    sandbox.run(f"echo {session - 1} > /proc/sys/kernel/ns_last_pid; setsid sleep 700 > /dev/null 2>&1 &")
    spawn_daemon(sandbox, "n1")
    wait_for_job_state(sandbox, job, "FAILED", "NODE_FAIL", "CANCELLED")
    assert "700" in sandbox.read(f"/proc/{session}/cmdline")


@thorough_only
def test_allocation_abandoned_by_salloc_is_released(sandbox: Sandbox) -> None:
    job = submit(sandbox, "--exclusive", "sleep 300")
    wait_for_job_state(sandbox, job, "RUNNING")
    abandon = "salloc -J left sleep 300 2> told & until grep -sq queued told; do sleep 0.1; done; kill -KILL $!; wait"
    assert "PENDING" in sandbox.run(f"{abandon}; squeue -h -n left -o %T", "alice").stdout
    sandbox.run(f"sleep {IMMEDIATE_START_S + 1}; scancel {job}")
    wait_for_cancel = "until squeue -h -t all -n left -o %T | grep CANCELLED; do sleep 0.2; done"
    assert sandbox.run(f"timeout 15 sh -c '{wait_for_cancel}'", "alice").exit == 0
