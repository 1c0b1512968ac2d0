"""Tests of the node daemon's reports about jobs that were running at an orderly shutdown."""

import contextlib
import os
import signal

import pytest

from flurm.node import spool
from protocol.constants import MessageType
from tests.support.flurmd.fake_controller import TIMEOUT_S
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only

TRAP = "trap 'exit 0' TERM"


class RunningJob:
    """A running batch job that exits with status 0 when `finish` is called."""

    def __init__(self, cluster, job_id: int, setup: str = ":") -> None:
        ready, self._gate = cluster.fifo(f"ready{job_id}"), cluster.fifo(f"gate{job_id}")
        cluster.launch(job_id, f"{setup}; cat {self._gate} & echo > {ready}; wait")
        ready.read_text()
        self.directory = cluster.directory / f"spool/job{job_id:05d}.0.batch"
        self.started = spool.read_record(self.directory, spool.STARTED)

    def terminate(self, *roles: str) -> None:
        """Send SIGTERM to the job's processes in the given order: "manager" (the stepd) or "script"."""
        for role in roles:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.started[f"{role}_pid"], signal.SIGTERM)

    def finish(self) -> None:
        self._gate.write_text("")

    def await_status(self) -> dict:
        return wait_until(lambda: spool.read_record(self.directory, spool.STATUS), TIMEOUT_S)

    def move_to_earlier_boot(self, key: str = "boot") -> None:
        """Wait for the job to end, then make its spool record look as if written before a reboot."""
        self.await_status()
        spool.write_record(self.directory, spool.STARTED, self.started | {key: "earlier"})


def jobs_known_after_start(cluster) -> set[int]:
    """Start the daemon and return the ids of the jobs that it registers or reports as complete.

    A controller requeues all other jobs of the node.
    """
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start()
    steps = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.step_id
    completions = cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    return {step.job_id for step in steps} | {completion.record.job_id for completion in completions}


@pytest.mark.parametrize("changed", ["boot", pytest.param("init_start", marks=thorough_only)])
def test_reboot_loses_only_the_jobs_that_the_shutdown_ended(cluster, changed):
    jobs = killed, trapping, finished = RunningJob(cluster, 1), RunningJob(cluster, 2, TRAP), RunningJob(cluster, 3)
    cluster.stop()
    finished.finish()
    killed.terminate("manager", "script")
    trapping.terminate("script", "manager")
    for job in jobs:
        job.move_to_earlier_boot(changed)
    assert jobs_known_after_start(cluster) == {3}


def test_daemon_that_is_stopped_just_after_its_job_does_not_report_it(cluster):
    job = RunningJob(cluster, 1, TRAP)
    job.terminate("manager", "script")
    job.move_to_earlier_boot()
    cluster.stop()
    assert jobs_known_after_start(cluster) == set()


def test_reboot_loses_a_job_of_an_earlier_release_that_died_of_sigterm(cluster):
    job = RunningJob(cluster, 1)
    cluster.stop()
    job.terminate("manager", "script")
    status = job.await_status()
    status.pop("interrupted", None)
    spool.write_record(job.directory, spool.STATUS, status)
    job.move_to_earlier_boot()
    assert jobs_known_after_start(cluster) == set()


@pytest.mark.parametrize("daemon_restarts", [False, True])
def test_sigterm_to_stepd_has_no_effect_without_reboot(cluster, daemon_restarts):
    job = RunningJob(cluster, 1)
    if daemon_restarts:
        cluster.stop()
    job.terminate("manager")
    job.finish()
    job.await_status()
    if daemon_restarts:
        cluster.start()
    assert cluster.wait_for_completion(1).job_rc == 0


def test_job_that_sends_itself_sigterm_fails(cluster):
    cluster.launch(1, "kill $$")
    assert cluster.wait_for_completion(1).job_rc == signal.SIGTERM
