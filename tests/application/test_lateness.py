"""A controller that has stood still, or fallen behind, tells nobody of the past and carries out nothing of it."""

import socket
import time
from types import SimpleNamespace

import pytest

from actors.net.lateness import Lateness
from actors.net.routing import by_whom
from actors.published import Published
from flurm.bridge.requests import By
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.messages import JobIdRequest, JobInfoRequest
from tests.application.controllers import until
from tests.application.three import Three
from tests.core.world import World
from tests.faults.daemons import description
from tests.thorough import thorough_only


class Member:
    def __init__(self, in_charge):
        self.now_s, self.published = 0.0, Published()
        self.published.in_charge, self.published.leader = in_charge, "c2"
        self.published.consensus = SimpleNamespace(known_commit=0)
        self.lateness = Lateness(self.published, SimpleNamespace(monotonic=lambda: self.now_s))

    def is_late_after(self, seconds):
        for _ in range(seconds * 4):
            self.now_s += 0.25
            self.lateness.look()
        return self.now_s >= self.published.recent_until_s


@pytest.mark.parametrize("in_charge", [True, False])
def test_who_has_stood_still_is_late_from_the_first_instant_and_for_a_while(in_charge):
    member = Member(in_charge)
    assert not member.is_late_after(10)
    member.now_s += 60
    assert [member.is_late_after(seconds) for seconds in (0, 1, 1)] == [True, True, False]


def test_who_hears_of_entries_and_cannot_apply_them_is_late_until_he_has_the_newest():
    member = Member(in_charge=False)
    member.published.consensus.known_commit = 5
    assert [member.is_late_after(seconds) for seconds in (2, 2)] == [False, True]
    member.published.cluster_index, member.published.consensus.known_commit = 5, 9
    assert member.is_late_after(1)
    member.published.cluster_index = 9
    assert not member.is_late_after(1)


def test_no_copy_says_that_there_is_no_such_job_and_a_late_one_says_nothing():
    world = World()
    known = world.submit()

    def by(msg_type, record, is_late=False):
        return by_whom(msg_type, record, world.cluster, is_late=is_late)

    assert by(MessageType.REQUEST_JOB_INFO_SINGLE, JobIdRequest(job_id=known)) is By.INFORMED
    assert by(MessageType.REQUEST_JOB_INFO_SINGLE, JobIdRequest(job_id=known + 1)) is By.SURE
    assert by(MessageType.REQUEST_JOB_INFO, JobInfoRequest(), is_late=True) is By.SURE
    assert by(MessageType.REQUEST_PING, None, is_late=True) is By.ASKED


@thorough_only
def test_what_a_late_controller_finds_is_passed_on_where_somebody_waits_for_it(tmp_path, monkeypatch):
    with Three(tmp_path, raft_election_timeout=[1500, 3000], max_job_count=1) as cluster:
        monkeypatch.setattr(Lateness, "look", lambda self: None)
        env, late = cluster.controllers["c2"].system.env, cluster.client("c2")
        until(lambda: env.service._is_late())

        def submission(name):
            job = description("true", name=name, priority=0)
            return make_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, job, late.version, late.signer, time.time())

        with socket.create_connection(late.address) as impatient:
            impatient.sendall(submission("given up"), socket.MSG_MORE)  # it arrives together with its end
        until(lambda: env.service.refused.get("given_up"))
        twice = submission("waited for")
        answers = [rpc.send(cluster.client(name).address, twice, timeout_s=60).body for name in ("c2", "c3")]
        assert [each.job_id for each in answers] == [1, 1], "the queue is full of that very job"
        before = env.forwarder.forwarded
        assert [job.name for job in late.jobs().values()] == ["waited for"]
        assert env.forwarder.forwarded == before + 1
