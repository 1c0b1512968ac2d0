"""The controller's listener: frames go to idle handlers, and clients wait in the kernel when none takes them."""

import contextlib
import socket
import time

import pytest

from actors.net import reception
from actors.net.reception import SERVE, Reception
from flurm.otp.runtime.turns import Turns

FRAME = b"\0\0\0\4ping"


class Handler:
    def __init__(self, status="running"):
        self.status, self.told = status, []
        self.put_info = self.told.append


@pytest.fixture
def listener():
    turns = Turns()
    listener = Reception(turns, "127.0.0.1", 0, max_message=1000)
    listener.open()
    yield listener
    listener.close()
    turns.close()


def until(condition):
    deadline_s = time.monotonic() + 30
    while not (value := condition()):
        assert time.monotonic() < deadline_s
        time.sleep(0.001)
    return value


def test_one_handler_is_woken_for_a_frame_that_comes_in_pieces_and_the_next_where_that_one_goes(listener):
    first, second, suspended = Handler(), Handler(), Handler("suspended")
    assert [listener.take(each) for each in (first, second, suspended)] == [None] * 3
    with socket.create_connection(listener.address) as client:
        client.sendall(FRAME[:5])
        until(lambda: listener.memory.held)
        client.sendall(FRAME[5:])
        until(lambda: second.told)
        assert (first.told, second.told, suspended.told) == ([], [SERVE], [SERVE])
        listener.goes(second)
        assert first.told == [SERVE]
        with (arrival := listener.take(first)).connection:
            assert arrival.data == b"ping"


def test_clients_beyond_those_who_may_wait_are_accepted_when_there_is_room(listener, monkeypatch):
    monkeypatch.setattr(reception, "MOST_WAITING", 2)
    with contextlib.ExitStack() as stack:
        for count in range(1, 6):
            stack.enter_context(socket.create_connection(listener.address)).sendall(FRAME)
            until(lambda count=count: listener.counters.frames >= min(count, 2))
            until(lambda count=count: count < 2 or not listener._accepts)
        assert listener.counters.accepted < 5
        for _ in range(5):
            until(lambda: listener.take(Handler())).connection.close()
