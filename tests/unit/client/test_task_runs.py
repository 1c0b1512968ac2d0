"""Confirming the records of an array's ended tasks with one listing, on a virtual clock."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.client import task_runs
from protocol.constants import JobState
from protocol.messages import JobInfo

TASKS = [JobInfo(job_id=job_id, job_state=JobState.COMPLETE, end_time=5) for job_id in range(1, 101)]


class Program:
    def __init__(self):
        self.now_s, self.listing_s, self.listings, self.current = 0.0, 0.0, 0, TASKS.copy()
        self.runs = task_runs.EndedRuns(None, 1, len(TASKS))

    def list_array(self, *_):
        self.listings += 1
        self.now_s += self.listing_s
        return self.current

    def read(self, tasks, read_s=0.0):
        """Return the IDs of the tasks whose records must be fetched again."""
        unconfirmed = []
        for task in tasks:
            unconfirmed += [] if self.runs.confirm(task) else [task.job_id]
            self.now_s += read_s
            self.runs.note_return()
        return unconfirmed


@pytest.fixture
def program(monkeypatch):
    program = Program()
    monkeypatch.setattr(task_runs, "time", SimpleNamespace(monotonic=lambda: program.now_s))
    monkeypatch.setattr(task_runs.job_monitor, "fetch_job_records", program.list_array)
    return program


def test_one_listing_confirms_ended_and_purged_tasks_but_no_requeued_one(program):
    program.current[49] = replace(TASKS[49], restart_cnt=1)
    program.current[59] = replace(TASKS[59], job_state=JobState.PENDING)
    del program.current[69]
    assert (program.read(TASKS), program.listings) == ([1, 2, 3, 4, 50, 60], 1)


def test_listing_confirms_nothing_after_the_program_has_paused(program):
    program.read(TASKS[:10])
    program.now_s += 2 * task_runs.MAX_PAUSE_S
    assert program.read(TASKS[10:11]) == [11]


def test_listing_expires_without_a_pause(program):
    program.read(TASKS[:10])
    assert program.read(TASKS[10:12], read_s=2 * task_runs.MIN_AGE_S) == [12]


def test_listing_that_took_long_is_not_repeated_at_once(program):
    program.listing_s = 2 * task_runs.MIN_AGE_S
    assert (program.read(TASKS, read_s=0.1), program.listings) == ([1, 2, 3, 4], 1)
