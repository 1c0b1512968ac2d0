"""`kill -9` of the controller, the node daemon or both, with running and pending jobs."""

import os
import signal
import time

import pytest

from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons
from tests.thorough import thorough_only

RUNNING_JOBS, PENDING_JOBS = 20, 100


def kill_controller(cluster: Daemons) -> None:
    cluster.kill_controller()
    cluster.start()


def kill_node(cluster: Daemons) -> None:
    """Kill the node daemon and wait until it has been restarted automatically."""
    killed = cluster.kill_node()
    cluster.wait_until("a new node daemon", lambda: cluster.node_pid() not in (None, killed))


def kill_both(cluster: Daemons) -> None:
    cluster.kill_controller()
    cluster.kill_node()
    cluster.start()


def kill_controller_twice(cluster: Daemons) -> None:
    kill_controller(cluster)
    kill_controller(cluster)


def exit_code_for(number: int) -> int:
    """Return a distinct exit code for each job number, including 0."""
    return number % 120


@thorough_only
@pytest.mark.parametrize(
    "kill",
    [
        kill_both,
        *(pytest.param(each, marks=thorough_only) for each in (kill_controller, kill_node, kill_controller_twice)),
    ],
)
def test_jobs_run_once_and_keep_exit_codes_after_daemon_kill(kill):
    with Daemons(max_batch_requeue=5) as cluster:
        cluster.wait_for_node()
        gate, runs = cluster.directory / "gate", cluster.directory / "runs"
        gated_script = f"echo $SLURM_JOB_ID >> {runs}; until test -e {gate}; do sleep 0.1; done; exit"
        expected = {
            cluster.client.submit(f"{gated_script} {exit_code_for(n)}"): exit_code_for(n) for n in range(RUNNING_JOBS)
        }
        for n in range(RUNNING_JOBS, RUNNING_JOBS + PENDING_JOBS):
            expected[cluster.client.submit(f"echo $SLURM_JOB_ID >> {runs}; exit {exit_code_for(n)}")] = exit_code_for(n)
        cluster.wait_until("20 jobs run", lambda: runs.exists() and len(runs.read_text().split()) == RUNNING_JOBS)
        states = [job.job_state & BASE_STATE_MASK for job in cluster.client.jobs().values()]
        assert (states.count(JobState.RUNNING), states.count(JobState.PENDING)) == (RUNNING_JOBS, PENDING_JOBS)

        kill(cluster)
        gate.touch()

        jobs = cluster.wait_for_jobs(set(expected), timeout_s=50)
        assert {job_id: jobs[job_id].exit_code >> 8 for job_id in expected} == expected
        ran = runs.read_text().split()
        assert sorted(map(int, ran)) == sorted(expected), "each job ran exactly once"


@thorough_only
def test_job_ending_while_both_daemons_are_down_keeps_exit_code():
    with Daemons() as cluster:
        cluster.wait_for_node()
        started, gate, finished = (cluster.directory / name for name in ("begun", "gate", "over"))
        job_id = cluster.client.submit(
            f"touch {started}; until test -e {gate}; do sleep 0.05; done; touch {finished}; exit 42"
        )
        cluster.wait_until("the job runs", started.exists)
        cluster.kill_controller()
        cluster.kill_node()
        gate.touch()
        cluster.wait_until("the job is over", finished.exists)
        cluster.start()
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 42 << 8


@thorough_only
def test_repeated_node_daemon_kills_lose_no_job():
    with Daemons() as cluster:
        cluster.wait_for_node()
        gate = cluster.directory / "gate"
        expected = {
            cluster.client.submit(f"until test -e {gate}; do sleep 0.1; done; exit {n + 1}"): n + 1 for n in range(5)
        }
        for _ in range(3):
            kill_node(cluster)
        gate.touch()
        jobs = cluster.wait_for_jobs(set(expected))
        assert {job_id: jobs[job_id].exit_code >> 8 for job_id in expected} == expected


@thorough_only
@pytest.mark.parametrize("stopped", ["controller", "node", "both"])
def test_job_that_ends_while_a_daemon_is_stopped_keeps_its_end_time(stopped):
    with Daemons() as cluster:
        cluster.wait_for_node()
        gate, started, ended = (cluster.directory / name for name in ("gate", "started", "ended"))
        job_id = cluster.client.submit(f"touch {started}; until test -e {gate}; do sleep 0.1; done; touch {ended}")
        cluster.wait_until("the job runs", started.exists)
        node_pid = cluster.node_pid()
        if stopped == "node":  # The controller would restart a killed one at once.
            os.kill(node_pid, signal.SIGSTOP)
        else:
            cluster.kill_controller()
        if stopped == "both":
            cluster.kill_node()
        gate.touch()
        cluster.wait_until("the outage is over", lambda: ended.exists() and time.time() > ended.stat().st_mtime + 8)
        if stopped == "node":
            os.kill(node_pid, signal.SIGCONT)
        else:
            cluster.start()
        assert cluster.wait_for_jobs({job_id})[job_id].end_time == pytest.approx(ended.stat().st_mtime, abs=4)
