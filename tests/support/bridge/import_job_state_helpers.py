"""Helpers that `unit/bridge/test_import_job_state.py` shares with other test modules."""

from __future__ import annotations

from flurm.migrate.convert import job_state_file
from tests.support.bridge.import_builders import pending_job_info
from tests.support.bridge.recorded import DATA_DIR

JOB_STATE = (DATA_DIR / "job_state-24.11").read_bytes()
SAVED_JOBS = job_state_file.parse_job_state_file(JOB_STATE)
SUBMITTED_S = SAVED_JOBS[70000].job_details.details_submit_time


def make_job_info(job_id, **fields):
    defaults = {"command": "/mnt/alice/w.sh", "submit_time": SUBMITTED_S, "eligible_time": 0}
    return pending_job_info(job_id, **(defaults | fields))
