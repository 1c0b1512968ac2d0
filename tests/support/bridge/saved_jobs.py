"""A `job_state` file recorded from slurmctld 24.11, and builders for variants of its jobs."""

from msgspec.structs import replace

from flurm.migrate.convert import job_state_file
from tests.support.bridge.import_builders import NOW_S, pending_job_info
from tests.support.bridge.recorded import DATA_DIR

JOB_STATE = (DATA_DIR / "job_state-24.11").read_bytes()
SAVED_JOBS = job_state_file.parse_job_state_file(JOB_STATE)
SUBMITTED_S = SAVED_JOBS[70000].job_details.details_submit_time


def make_job_info(job_id, **fields):
    defaults = {"command": "/mnt/alice/w.sh", "submit_time": SUBMITTED_S, "eligible_time": 0}
    return pending_job_info(job_id, **(defaults | fields))


def make_saved_jobs(details=None, **fields):
    """Return the contents of a `job_state` file that holds job 70000 with the given overrides."""
    job_details = replace(SAVED_JOBS[70000].job_details, details_submit_time=NOW_S - 100, **details or {})
    return {70000: replace(SAVED_JOBS[70000], job_details=job_details, **fields)}
