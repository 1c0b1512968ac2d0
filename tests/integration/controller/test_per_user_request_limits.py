"""A user who fills a pool of the controller does not keep other users from being served."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.controller.names import CONSENSUS
from flurm.net import rpc
from flurm.otp import debug
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobInfoRequest
from tests.support.controller.multi_user import ALICE, BOB, client_of, shared_controller, submit
from tests.support.faults.daemons import RpcRejectedError
from tests.support.waiting import wait_until

HANDLERS, QUEUED, MEMORY = 64, 96, 1 << 20


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    limits = {"max_connections": 128, "max_message_size": MEMORY, "max_request_memory": MEMORY, "message_timeout": 100}
    with shared_controller(tmp_path_factory.mktemp("shares"), **limits) as started:
        for _ in range(40):
            submit(started, ALICE, priority=0, comment="x" * 1000)
        for listening in started.listener._sockets.values():
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        yield started


@contextlib.contextmanager
def unread_listings(application, count):
    """Have Alice request job listings that are too long for the socket buffers, and not read them."""
    alice, service = client_of(application, ALICE), application.system.env.service
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            wait_until(lambda: application.listener.partial_count() < 8)  # Too many idle connections would be evicted.
            reader = stack.enter_context(socket.socket())
            reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            reader.connect(alice.address)
            request = MessageType.REQUEST_JOB_INFO, JobInfoRequest(), alice.version, alice.signer, time.time()
            reader.sendall(rpc.make_request(*request))
        wait_until(lambda: service.pool.blocked >= HANDLERS, 30)
        yield service
    wait_until(lambda: service.shares.handlers.total == service.shares.queued.total == 0, 30)


@contextlib.contextmanager
def stalled_commits(application):
    with ThreadPoolExecutor(HANDLERS) as threads:
        debug.suspend(application.system, CONSENSUS)
        try:
            yield threads
        finally:
            debug.resume(application.system, CONSENSUS)


def test_user_who_fills_handlers_and_queue_is_the_only_one_rejected(application):
    with unread_listings(application, HANDLERS + QUEUED) as service:
        assert submit(application, BOB, priority=0, timeout_s=10)
        wait_until(lambda: service.shares.queued.total == QUEUED)
        with pytest.raises(RpcRejectedError) as refusal:
            client_of(application, ALICE).ping()
        assert refusal.value.code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF


def test_request_beyond_the_share_of_handlers_is_served_later(application):
    with ThreadPoolExecutor(1) as thread, unread_listings(application, HANDLERS) as service:
        queued = thread.submit(submit, application, ALICE, priority=0)
        wait_until(lambda: service.shares.queued.total == 1)
    assert queued.result() in client_of(application, ALICE).jobs()


def test_second_user_is_admitted_when_first_holds_all_slots(application):
    admission = application.system.env.service.admission
    with stalled_commits(application) as threads:
        jobs = [threads.submit(submit, application, ALICE, priority=0) for _ in range(admission.limit)]
        wait_until(lambda: len(admission) == admission.limit)
        jobs.append(threads.submit(submit, application, BOB, priority=0))
        wait_until(lambda: len(admission) > admission.limit or jobs[-1].done())
    assert len({job.result() for job in jobs}) == admission.limit + 1


def test_waiting_requests_of_one_user_leave_memory_for_others(application):
    admission = application.system.env.service.admission
    with stalled_commits(application) as threads:
        threads.submit(submit, application, ALICE, "#" * 770_000, priority=0)
        wait_until(lambda: len(admission) == 1)
        excess_job = threads.submit(submit, application, ALICE, "#" * 260_000, priority=0)
        wait_until(
            lambda: len(admission) == 2 or (excess_job.done() and application.listener.memory.used_bytes < 800_000)
        )
        bob_job = threads.submit(submit, application, BOB, "#" * 40_000, priority=0)
        wait_until(lambda: bob_job.done() or (excess_job.done() and len(admission) == 2))
    assert bob_job.result()
    assert excess_job.exception().code == Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF


def test_queued_requests_count_against_max_connections(application):
    listener = application.listener
    with unread_listings(application, HANDLERS + QUEUED) as service, contextlib.ExitStack() as idle:
        wait_until(lambda: service.shares.queued.total == QUEUED)
        displaced = listener.counters.dropped["displaced"]
        for _ in range(QUEUED):
            idle.enter_context(socket.create_connection(listener.address))
        wait_until(lambda: listener.counters.dropped["displaced"] > displaced)
