"""Tests of `last_update` for polling clients (`sinfo -i`) when the controllers' clocks differ."""

from dataclasses import replace

import pytest

from protocol.constants import MessageType
from protocol.messages import JobInfoRequest, NodeInfoRequest, PartitionInfoRequest, ReturnCode
from tests.support.bridge import request_helpers
from tests.support.bridge.request_helpers import NOW_S, ROOT, dispatch_request

NO_CHANGE = ReturnCode(1900)
NODES = MessageType.REQUEST_NODE_INFO, NodeInfoRequest
PARTITIONS = MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest
JOBS = MessageType.REQUEST_JOB_INFO, JobInfoRequest


def make_unchanged_context():
    """Return a request context for a cluster that last changed 500 seconds ago."""
    context = request_helpers.make_request_context(ROOT)
    change_times = dict.fromkeys(("jobs_changed_s", "nodes_changed_s", "partitions_changed_s"), NOW_S - 500)
    return replace(context, cluster=context.cluster.with_(**change_times))


@pytest.mark.parametrize(("msg_type", "record"), [NODES, PARTITIONS, JOBS])
@pytest.mark.parametrize(("ahead_s", "gets_listing"), [(0, False), (200, True), (1 << 39, False)])
def test_last_update_from_faster_clock_is_not_treated_as_current(msg_type, record, ahead_s, gets_listing):
    assert (
        dispatch_request(msg_type, record(last_update=NOW_S + ahead_s), make_unchanged_context())[1] != NO_CHANGE
    ) is gets_listing


@pytest.mark.parametrize(("msg_type", "record", "table"), [(*NODES, "nodes"), (*PARTITIONS, "partitions")])
def test_change_dated_before_last_listing_is_still_reported(msg_type, record, table):
    before = make_unchanged_context()
    dispatch_request(msg_type, record(), before)
    rows = getattr(before.cluster, table)
    name = min(rows)
    after = replace(
        before, cluster=before.cluster.with_(**{table: rows.set(name, rows[name].with_())}), now_s=NOW_S + 5
    )
    assert dispatch_request(msg_type, record(last_update=NOW_S), after)[1] != NO_CHANGE
    assert dispatch_request(msg_type, record(last_update=NOW_S + 5), after)[1] == NO_CHANGE
