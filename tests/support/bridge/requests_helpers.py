"""Helpers that `unit/bridge/test_requests.py` shares with other test modules."""

from functools import cache

from protocol.constants import MessageType
from tests.support.bridge.request_helpers import (
    ALICE,
    add_pending_job,
    dispatch_request,
    make_recorded_cluster,
    make_request_context,
)


@cache
def cluster_with_arrays():
    """Return a cluster in which every job ID used by the recorded updates is an array."""
    state = make_recorded_cluster()
    for _ in range(12):
        state, _ = add_pending_job(state, array_inx="0-1")
    return state


def dispatch(message, record, uid=ALICE, **kwargs):
    if message == "REQUEST_UPDATE_JOB":
        kwargs.setdefault("state", cluster_with_arrays())
    return dispatch_request(MessageType[message], record, make_request_context(uid, **kwargs))
