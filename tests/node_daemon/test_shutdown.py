"""Tests of the node daemon's reports about jobs that were running at an orderly shutdown."""

import contextlib
import os
import signal

import pytest

from flurm.node import spool
from protocol.constants import MessageType
from tests.application.controllers import until
from tests.node_daemon.controller import PATIENCE_S
from tests.thorough import thorough_only

TRAP = "trap 'exit 0' TERM"


class Job:
    """A running batch job that exits with status 0 when `finish` is called."""

    def __init__(self, cluster, job_id: int, setup: str = ":") -> None:
        ready, self._gate = cluster.fifo(f"ready{job_id}"), cluster.fifo(f"gate{job_id}")
        cluster.launch(job_id, f"{setup}; cat {self._gate} & echo > {ready}; wait")
        ready.read_text()
        self.directory = cluster.place / f"spool/job{job_id:05d}.0.batch"
        self.started = spool.read_record(self.directory, spool.STARTED)

    def terminate(self, *roles: str) -> None:
        for role in roles:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.started[f"{role}_pid"], signal.SIGTERM)

    def finish(self) -> None:
        self._gate.write_text("")

    def await_status(self) -> dict:
        return until(lambda: spool.read_record(self.directory, spool.STATUS), PATIENCE_S)

    def move_to_earlier_boot(self, key: str = "boot") -> None:
        self.await_status()
        spool.write_record(self.directory, spool.STARTED, self.started | {key: "earlier"})


def jobs_known_after_start(cluster) -> set[int]:
    """Start the daemon. A controller requeues the jobs that it neither registers nor reports as complete."""
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    cluster.start()
    steps = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record.step_id
    completions = cluster.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    return {step.job_id for step in steps} | {each.record.job_id for each in completions}


@pytest.mark.parametrize("changed", ["boot", pytest.param("init_start", marks=thorough_only)])
def test_reboot_loses_only_the_jobs_that_the_shutdown_ended(cluster, changed):
    jobs = killed, trapping, finished = Job(cluster, 1), Job(cluster, 2, TRAP), Job(cluster, 3)
    cluster.stop()
    finished.finish()
    killed.terminate("manager", "script")
    trapping.terminate("script", "manager")
    for job in jobs:
        job.move_to_earlier_boot(changed)
    assert jobs_known_after_start(cluster) == {3}


@thorough_only
def test_daemon_that_is_stopped_just_after_its_job_does_not_report_it(cluster):
    job = Job(cluster, 1, TRAP)
    job.terminate("manager", "script")
    job.move_to_earlier_boot()
    cluster.stop()
    assert jobs_known_after_start(cluster) == set()


@thorough_only
def test_reboot_loses_a_job_of_an_earlier_release_that_died_of_sigterm(cluster):
    job = Job(cluster, 1)
    cluster.stop()
    job.terminate("manager", "script")
    status = job.await_status()
    status.pop("interrupted", None)
    spool.write_record(job.directory, spool.STATUS, status)
    job.move_to_earlier_boot()
    assert jobs_known_after_start(cluster) == set()


@thorough_only
@pytest.mark.parametrize("daemon_restarts", [False, True])
def test_sigterm_to_a_step_manager_changes_nothing_without_a_reboot(cluster, daemon_restarts):
    job = Job(cluster, 1)
    if daemon_restarts:
        cluster.stop()
    job.terminate("manager")
    job.finish()
    job.await_status()
    if daemon_restarts:
        cluster.start()
    assert cluster.ended(1).job_rc == 0


@thorough_only
def test_job_that_sends_itself_sigterm_fails(cluster):
    cluster.launch(1, "kill $$")
    assert cluster.ended(1).job_rc == signal.SIGTERM
