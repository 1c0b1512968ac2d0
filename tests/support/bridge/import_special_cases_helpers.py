"""Helpers that `unit/bridge/test_import_special_cases.py` shares with other test modules."""

from msgspec.structs import replace

from tests.support.bridge.import_builders import NOW_S
from tests.support.bridge.import_job_state_helpers import SAVED_JOBS


def make_saved_jobs(details=None, **fields):
    """Return the contents of a `job_state` file that holds job 70000 with the given overrides."""
    job_details = replace(SAVED_JOBS[70000].job_details, details_submit_time=NOW_S - 100, **details or {})
    return {70000: replace(SAVED_JOBS[70000], job_details=job_details, **fields)}
