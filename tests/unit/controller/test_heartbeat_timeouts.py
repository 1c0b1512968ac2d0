"""Counting of missed heartbeats and unanswered requests for each node."""

from flurm.controller.agent.heartbeat_timeouts import HeartbeatTracker, MissedResponses


def test_heartbeat_counts_once_regardless_of_unanswered_requests():
    tracker = HeartbeatTracker()
    assert tracker.record_miss("n1") == MissedResponses(requests=1, heartbeats=0)
    tracker.start_round(["n1"])
    tracker.record_miss("n1")
    assert tracker.record_miss("n1") == MissedResponses(requests=3, heartbeats=1)


def test_response_resets_counts_and_satisfies_heartbeat():
    tracker = HeartbeatTracker()
    tracker.start_round(["n1"])
    tracker.record_miss("n1").marked = True
    tracker.start_round(["n1"])
    assert [tracker.record_response("n1"), tracker.record_response("n1")] == [True, False]
    assert tracker.record_miss("n1") == MissedResponses(requests=1, heartbeats=0)


def test_counts_are_cleared_for_node_that_is_powering_up():
    tracker = HeartbeatTracker()
    tracker.record_miss("n1")
    tracker.reset("n1")
    assert not tracker.record_response("n1")


def test_heartbeat_drops_deleted_nodes():
    tracker = HeartbeatTracker()
    for name in ("n1", "gone"):
        tracker.record_miss(name)
    tracker.start_round(["n1"])
    assert list(tracker.by_node) == ["n1"]
