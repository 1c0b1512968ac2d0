"""Helpers that `unit/bridge/test_admission.py` shares with other test modules."""

from tests.support.bridge.request_helpers import (
    add_pending_job,
    make_recorded_cluster,
)


def make_restricted_cluster(restriction):
    """Return a cluster whose partition `long` has the given restriction, and the ID of a pending job."""
    state, job_id = add_pending_job(make_recorded_cluster())
    partition = state.partitions["long"].with_(**restriction)
    return state.with_(partitions=state.partitions.set("long", partition)), job_id
