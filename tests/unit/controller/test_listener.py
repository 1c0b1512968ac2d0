"""The controller's listener passes frames to idle handlers and leaves excess clients in the backlog."""

import contextlib
import socket

import pytest

from flurm.controller.rpc import acceptor
from flurm.controller.rpc.acceptor import SERVE, Acceptor
from flurm.otp.runtime.run_queue import RunQueue
from tests.support.waiting import wait_until

FRAME = b"\0\0\0\4ping"


class FakeHandler:
    def __init__(self, status="running"):
        self.status, self.messages = status, []
        self.put_info = self.messages.append


@pytest.fixture
def listener():
    turns = RunQueue()
    listener = Acceptor(turns, "127.0.0.1", 0, max_message=1000)
    listener.open()
    yield listener
    listener.close()
    turns.close()


def test_complete_frame_wakes_one_handler_then_next_if_it_exits(listener):
    first, second, suspended = FakeHandler(), FakeHandler(), FakeHandler("suspended")
    assert [listener.take(handler) for handler in (first, second, suspended)] == [None] * 3
    with socket.create_connection(listener.address) as client:
        client.sendall(FRAME[:5])
        wait_until(lambda: listener.memory.used_bytes)
        client.sendall(FRAME[5:])
        wait_until(lambda: second.messages)
        assert (first.messages, second.messages, suspended.messages) == ([], [SERVE], [SERVE])
        listener.remove_handler(second)
        assert first.messages == [SERVE]
        with (arrival := listener.take(first)).connection:
            assert arrival.data == b"ping"


def test_accepting_pauses_at_queue_limit_and_resumes(listener, monkeypatch):
    monkeypatch.setattr(acceptor, "MAX_READY_REQUESTS", 2)
    with contextlib.ExitStack() as stack:
        for count in range(1, 6):
            stack.enter_context(socket.create_connection(listener.address)).sendall(FRAME)
            wait_until(lambda count=count: listener.counters.frames >= min(count, 2))
            wait_until(lambda count=count: count < 2 or not listener._is_accepting)
        assert listener.counters.accepted < 5
        for _ in range(5):
            wait_until(lambda: listener.take(FakeHandler())).connection.close()
