"""A controller that was paused or is lagging neither serves stale reads nor executes abandoned requests."""

import socket
import time
from types import SimpleNamespace

import pytest

from flurm.bridge.requests import ServedBy
from flurm.controller.ha.staleness import StalenessTracker
from flurm.controller.published import Published
from flurm.controller.rpc.routing import route_for
from flurm.net import rpc
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.exchange import make_request
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.core.world import World
from tests.support.faults.daemons import make_job_description
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


class FakeMember:
    """A controller's published state and its staleness check, on a virtual clock."""

    def __init__(self, is_leader):
        self.now_s, self.published = 0.0, Published()
        self.published.is_active_leader, self.published.leader = is_leader, "c2"
        self.published.consensus = SimpleNamespace(known_commit=0, is_contact_overdue=False)
        self.staleness = StalenessTracker(self.published, SimpleNamespace(monotonic=lambda: self.now_s))

    def is_stale_after(self, seconds):
        """Run the periodic check for `seconds` of virtual time and return whether the state counts as stale."""
        for _ in range(seconds * 4):
            self.now_s += 0.25
            self.staleness.tick()
        return self.now_s >= self.published.recent_until_s


@pytest.mark.parametrize("is_leader", [True, False])
def test_paused_controller_is_stale_immediately_and_recovers(is_leader):
    member = FakeMember(is_leader)
    assert not member.is_stale_after(10)
    member.now_s += 60
    assert [member.is_stale_after(seconds) for seconds in (0, 1, 1)] == [True, True, False]


@pytest.mark.parametrize("is_leader", [True, False])
def test_longer_election_timeout_does_not_prolong_stale_reads(is_leader):
    member = FakeMember(is_leader)
    member.published.consensus.is_contact_overdue = True
    assert [member.is_stale_after(seconds) for seconds in (2, 1)] == [False, True]


def test_lagging_follower_is_stale_until_fully_caught_up():
    member = FakeMember(is_leader=False)
    member.published.consensus.known_commit = 5
    assert [member.is_stale_after(seconds) for seconds in (2, 2)] == [False, True]
    member.published.cluster_index, member.published.consensus.known_commit = 5, 9
    assert member.is_stale_after(1)
    member.published.cluster_index = 9
    assert not member.is_stale_after(1)


def test_unknown_job_and_stale_state_route_reads_to_leader():
    world = World()
    job_id = world.submit()

    def route(msg_type, record, is_stale=False):
        return route_for(msg_type, record, world.cluster, is_stale=is_stale)

    assert route(MessageType.REQUEST_JOB_INFO_SINGLE, wire.JobIdRequest(job_id=job_id)) is ServedBy.UP_TO_DATE
    assert route(MessageType.REQUEST_JOB_INFO_SINGLE, wire.JobIdRequest(job_id=job_id + 1)) is ServedBy.CONFIRMED_LEADER
    assert route(MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest(), is_stale=True) is ServedBy.CONFIRMED_LEADER
    assert route(MessageType.REQUEST_PING, None, is_stale=True) is ServedBy.RECEIVER


def test_state_and_step_queries_go_to_leader_only_for_unknown_jobs():
    world = World()
    job_id = world.submit()

    def route_states(*job_ids):
        request = wire.JobStateRequest([wire.JobStateItem(each) for each in job_ids])
        return route_for(MessageType.REQUEST_JOB_STATE, request, world.cluster, is_stale=False)

    def route_steps(job_id):
        request = wire.StepInfoRequest(step_id=wire.StepId(job_id=job_id))
        return route_for(MessageType.REQUEST_JOB_STEP_INFO, request, world.cluster, is_stale=False)

    assert {route_states(), route_states(job_id), route_steps(NO_VAL), route_steps(job_id)} == {ServedBy.UP_TO_DATE}
    assert {route_states(job_id, job_id + 1), route_steps(job_id + 1)} == {ServedBy.CONFIRMED_LEADER}


def test_follower_does_not_answer_for_an_allocation_that_may_have_started():
    world = World()
    job_id = world.submit()
    queries = {
        MessageType.REQUEST_JOB_READY: wire.JobIdRequest(job_id=job_id),
        MessageType.REQUEST_RESOURCE_LAYOUT: wire.JobIdRequest(job_id=job_id),
        MessageType.REQUEST_JOB_END_TIME: wire.AllocationInfoRequest(job_id=job_id),
        MessageType.REQUEST_JOB_ALLOCATION_INFO: wire.AllocationInfoRequest(job_id=job_id),
        MessageType.REQUEST_STEP_LAYOUT: wire.StepId(job_id=job_id),
    }
    routes = {kind: route_for(kind, request, world.cluster, is_stale=False) for kind, request in queries.items()}
    assert routes == dict.fromkeys(queries, ServedBy.CONFIRMED_LEADER)


@thorough_only
def test_stale_controller_forwards_only_requests_with_waiting_client(tmp_path, monkeypatch):
    with ThreeControllers(tmp_path, raft_election_timeout=[1500, 3000], max_job_count=1) as cluster:
        monkeypatch.setattr(StalenessTracker, "tick", lambda self: None)
        env, stale_client = cluster.controllers["c2"].system.env, cluster.client("c2")
        wait_until(lambda: env.service._is_replica_stale())

        def submission(name):
            job = make_job_description("true", name=name, priority=0)
            return make_request(
                MessageType.REQUEST_SUBMIT_BATCH_JOB, job, stale_client.version, stale_client.signer, time.time()
            )

        with socket.create_connection(stale_client.address) as impatient:
            impatient.sendall(submission("given up"), socket.MSG_MORE)  # the data arrives together with the FIN
        wait_until(lambda: env.service.refused.get("given_up"))
        request = submission("waited for")
        responses = [rpc.send(cluster.client(name).address, request, timeout_s=60).body for name in ("c2", "c3")]
        assert [response.job_id for response in responses] == [1, 1], (
            "a retry must succeed although its job fills the queue"
        )
        before = env.forwarder.forwarded
        assert [job.name for job in stale_client.jobs().values()] == ["waited for"]
        assert env.forwarder.forwarded == before + 1
