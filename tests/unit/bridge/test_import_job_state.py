"""Tests of the extra job details that an import reads from slurmctld's `job_state` file.

Slurm 24.11 wrote the sample file, which holds a plain job, an array and a dependent job.
"""

import pytest

from flurm.migrate.convert import job_state_file
from tests.support.bridge.import_builders import run_import, running_job_info
from tests.support.bridge.saved_jobs import JOB_STATE, SAVED_JOBS, SUBMITTED_S, make_job_info

SCRIPT = b"#!/bin/sh\n./run $1\n"


def test_script_arguments_are_read_only_from_matching_records():
    jobs = [
        make_job_info(70000),
        make_job_info(70002),
        make_job_info(70003),
        make_job_info(70004, submit_time=SUBMITTED_S + 1),
    ]
    saved_jobs = {**SAVED_JOBS, 70004: SAVED_JOBS[70000]}
    imported = run_import(jobs, version=0x2A00, saved=saved_jobs, scripts=dict.fromkeys(range(70000, 70005), SCRIPT))
    argv_and_hold = {job.id: (job.script.argv, job.hold) for job in imported.cluster.jobs.values()}
    assert argv_and_hold == {
        70000: (("/mnt/alice/w.sh", "a", "b c"), None),
        70002: (("/mnt/alice/w.sh", "", "z"), None),
        70003: (("/mnt/alice/w.sh",), "admin"),
        70004: (("/mnt/alice/w.sh",), "admin"),
    }
    assert imported.partial_job_count == 2


def test_fields_missing_from_job_info_are_read_from_job_state():
    array = {"array_job_id": 70001, "array_max_tasks": 1}
    jobs = [make_job_info(70001, array_task_str="0x20", **array), running_job_info(70009, array_task_id=3, **array)]
    imported = run_import(jobs, version=0x2A00, saved=SAVED_JOBS, scripts={70001: SCRIPT}, environments={70001: ()})
    job = imported.cluster.jobs[70001]
    spec = job.spec
    assert (spec.open_mode, spec.overcommit, spec.warn_signal, spec.warn_time_s, spec.warn_flags) == (
        1,
        True,
        10,
        60,
        1,
    )
    assert (job.array.count, job.array.lowest, job.array.highest, job.array.step) == (3, 1, 5, 2)


@pytest.mark.parametrize(
    "data", [b"", JOB_STATE[:40], JOB_STATE[:-1], JOB_STATE.replace(b"\x2a\x00", b"\x26\x00", 1), b"x" + JOB_STATE]
)
def test_truncated_or_unsupported_file_yields_no_jobs(data):
    assert job_state_file.parse_job_state_file(data) == {}
