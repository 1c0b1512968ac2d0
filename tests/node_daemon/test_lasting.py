"""Slow and dead nodes, slow senders and slow readers: each costs its own request and nothing else."""

import contextlib
import socket
import threading
import time

import pytest

from actors.net.listener import PATIENCE_S, Arrival, Listener
from actors.net.request_memory import Account
from actors.node_daemon.client import Client
from actors.node_daemon.exchange import Response
from actors.node_daemon.lingering import OF_CONTROLLERS, OF_ONE_USER, OF_USERS, Lingering, has_room
from protocol.auth import Authority, MungeKey, Signer
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import Forward, Frame, FrameReader, decode_frame
from protocol.messages.steps import StepPids
from tests.node_daemon.conftest import USER as OWNER
from tests.node_daemon.conftest import Cluster, free_port
from tests.node_daemon.controller import BATCH_STEP, kill, whole
from tests.thorough import thorough_only

pytestmark = thorough_only

USER = 4711
BATCH_STEP_OF_7 = whole(7, BATCH_STEP)
TEN_MINUTES_MS = 600_000


@pytest.fixture
def silent():
    """A node that takes connections and never says a word."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(10)
        yield server


@pytest.fixture
def cluster(silent):
    """A node daemon whose configuration knows the silent node as n2, and n3, where nobody listens."""
    cluster = Cluster()
    ports = {"n1": cluster.port, "n2": silent.getsockname()[1], "n3": free_port()}
    tables = "".join(f'[[flurm.nodes]]\nname = "{name}"\naddress = "127.0.0.1"\nport = {port}\n'
                     for name, port in ports.items())  # fmt: skip
    cluster.config.write_text(cluster.config.read_text() + tables)
    cluster.start()
    yield cluster
    cluster.close()


def ask(cluster, msg_type, record=None, *, uid, nodes):
    """A request that is to be handed on; returns the connection that waits for the answer."""
    signer = Signer(cluster.signer.key, uid, uid)
    forward = Forward(nodes=nodes, timeout_ms=TEN_MINUTES_MS, tree_width=2, count=1)
    connection = socket.create_connection(cluster.node.address, timeout=5)
    connection.sendall(make_request(msg_type, record, 0x2A00, signer, time.time(), forward=forward))
    return connection


def answer(connection):
    reader = FrameReader()
    with connection:
        while (data := reader.next_frame()) is None:
            reader.feed(connection.recv(1 << 20) or pytest.fail("closed without an answer"))
    return decode_frame(data)


def nobody_called(server):
    server.setblocking(False)
    with pytest.raises(BlockingIOError):
        server.accept()
    return True


def test_a_request_that_is_refused_is_handed_on_to_nobody(cluster, silent):
    refusal = answer(ask(cluster, MessageType.REQUEST_TERMINATE_JOB, kill(7), uid=USER, nodes="n2"))
    assert (refusal.msg_type, refusal.ret_list) == (MessageType.RESPONSE_SLURM_RC, [])
    assert nobody_called(silent)


def test_a_host_that_is_no_node_is_not_called_and_answered_for_as_a_node_that_is_gone(cluster):
    with socket.create_server(("127.0.0.2", cluster.port)) as elsewhere:
        items = answer(ask(cluster, MessageType.REQUEST_PING, uid=USER, nodes="127.0.0.2,n3")).ret_list
        assert {(item.node_name, item.msg_type, item.error) for item in items} == {
            (name, MessageType.RESPONSE_FORWARD_FAILED, Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
            for name in ("127.0.0.2", "n3")
        }
        assert nobody_called(elsewhere)


def test_requests_that_wait_for_a_silent_node_keep_nobody_else_waiting_and_are_not_too_many(cluster, silent):
    with contextlib.ExitStack() as open_ones:
        for _ in range(OF_ONE_USER):
            open_ones.enter_context(ask(cluster, MessageType.REQUEST_PING, uid=USER, nodes="n2"))
            open_ones.enter_context(silent.accept()[0])
        one_more = answer(ask(cluster, MessageType.REQUEST_PING, uid=USER, nodes="n2"))
        assert one_more.msg_type == MessageType.RESPONSE_PING_SLURMD
        assert [item.error for item in one_more.ret_list] == [Errno.ESLURMD_TOO_MANY_RPCS]
        open_ones.enter_context(ask(cluster, MessageType.REQUEST_PING, uid=0, nodes="n2"))
        open_ones.enter_context(silent.accept()[0])
        assert cluster.node.ask(MessageType.REQUEST_PING).msg_type == MessageType.RESPONSE_PING_SLURMD


def test_what_a_job_of_many_processes_uses_is_looked_up_in_no_handler(cluster, silent):
    """It takes a second for 1500 of them, which a user may ask for as often as he likes."""
    cluster.launch(7, "exec sleep 60")
    with contextlib.ExitStack() as open_ones:
        for _ in range(OF_ONE_USER):
            open_ones.enter_context(ask(cluster, MessageType.REQUEST_PING, uid=OWNER.pw_uid, nodes="n2"))
            open_ones.enter_context(silent.accept()[0])
        one_more = answer(
            ask(cluster, MessageType.REQUEST_JOB_STEP_STAT, BATCH_STEP_OF_7, uid=OWNER.pw_uid, nodes="n1")
        )
        code = decode_body(one_more.msg_type, one_more.body, one_more.version).return_code
        assert code == Errno.ESLURMD_TOO_MANY_RPCS


def test_users_take_no_room_from_controllers_nor_one_from_all_others():
    assert not has_room({USER: OF_ONE_USER}, USER, {0})
    assert has_room({USER: OF_ONE_USER}, USER + 1, {0})
    full = {USER + index: 1 for index in range(OF_USERS)}
    assert not has_room(full, 5, {0})
    assert has_room(full, 0, {0})
    assert has_room(full | {0: OF_CONTROLLERS - 1}, 0, {0})
    assert not has_room({0: OF_CONTROLLERS}, 0, {0})


def test_a_sender_of_single_bytes_does_not_hold_a_handler():
    listener = Listener("127.0.0.1", 0, max_message=1 << 20)
    listener.open()
    handlers = [threading.Thread(target=listener.next, args=(10 * PATIENCE_S,)) for _ in range(2)]
    for handler in handlers:
        handler.start()
    give_up_s, pace = time.monotonic() + 3, threading.Event()
    with socket.create_connection(listener.address) as drips:
        drips.sendall(b"\0\x0f\0\0")
        while any(handler.is_alive() for handler in handlers):
            assert time.monotonic() < give_up_s
            drips.sendall(b"x")
            pace.wait(PATIENCE_S / 10)
    listener.close()


def test_a_client_that_does_not_read_does_not_hold_a_handler():
    listener = Listener("127.0.0.1", 0, max_message=1 << 20)
    ours, theirs = socket.socketpair()
    authority = Authority(Signer(MungeKey(b"x" * 32), 0, 0))
    client = Client(Arrival(ours, ("", 0), b"", Account()), listener, authority, Lingering({0}))
    pids = Response(MessageType.RESPONSE_JOB_STEP_PIDS, StepPids(node_name="n1", pid=list(range(1 << 20))))
    client.reply(Frame(MessageType.REQUEST_JOB_STEP_PIDS, 0x2A00), pids)
    client.leave()
    assert len(answer(theirs).body) > 1 << 22
    listener.close()
