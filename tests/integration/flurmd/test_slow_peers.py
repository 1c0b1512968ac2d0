"""Tests that slow or dead nodes, slow senders and slow readers delay only their own requests."""

import contextlib
import socket
import threading
import time

import pytest

from flurm.net.server.listener import INLINE_READ_TIMEOUT_S, IncomingRequest, Listener
from flurm.net.server.request_memory import MemoryAccount
from flurm.node.daemon.client_connection import ClientConnection
from flurm.node.daemon.rpc_exchange import Response
from flurm.node.daemon.slow_requests import (
    MAX_CONTROLLER_REQUESTS,
    MAX_REQUESTS_PER_USER,
    MAX_USER_REQUESTS,
    SlowRequestPool,
    has_capacity,
)
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import Forward, Frame, FrameReader, decode_frame
from protocol.messages.steps import StepPids
from tests.support.flurmd.cluster import USER as OWNER
from tests.support.flurmd.cluster import FlurmdCluster, free_port
from tests.support.flurmd.fake_controller import BATCH_STEP, kill_request, make_step_id
from tests.thorough import thorough_only

pytestmark = thorough_only

USER = 4711
BATCH_STEP_OF_7 = make_step_id(7, BATCH_STEP)
TEN_MINUTES_MS = 600_000


@pytest.fixture
def silent_node():
    """Yield a listening socket that stands in for a node that never replies."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(10)
        yield server


@pytest.fixture
def cluster(silent_node):
    """Yield a daemon whose configuration lists the silent node as n2 and an unreachable n3."""
    cluster = FlurmdCluster()
    ports = {"n1": cluster.port, "n2": silent_node.getsockname()[1], "n3": free_port()}
    tables = "".join(f'[[flurm.nodes]]\nname = "{name}"\naddress = "127.0.0.1"\nport = {port}\n'
                     for name, port in ports.items())  # fmt: skip
    cluster.config.write_text(cluster.config.read_text() + tables)
    cluster.start()
    yield cluster
    cluster.close()


def send_with_forwarding(cluster, msg_type, record=None, *, uid, nodes):
    """Send a request to be forwarded to `nodes`, and return the open connection."""
    signer = Signer(cluster.signer.key, uid, uid)
    forward = Forward(nodes=nodes, timeout_ms=TEN_MINUTES_MS, tree_width=2, count=1)
    connection = socket.create_connection(cluster.node.address, timeout=5)
    connection.sendall(make_request(msg_type, record, 0x2A00, signer, time.time(), forward=forward))
    return connection


def read_response(connection):
    """Read one frame from the connection and close it."""
    reader = FrameReader()
    with connection:
        while (data := reader.next_frame()) is None:
            reader.feed(connection.recv(1 << 20) or pytest.fail("closed without an answer"))
    return decode_frame(data)


def has_no_connection(server):
    """Return True, or fail the test if a connection is pending on `server`."""
    server.setblocking(False)
    with pytest.raises(BlockingIOError):
        server.accept()
    return True


def test_rejected_request_is_not_forwarded(cluster, silent_node):
    refusal = read_response(
        send_with_forwarding(cluster, MessageType.REQUEST_TERMINATE_JOB, kill_request(7), uid=USER, nodes="n2")
    )
    assert (refusal.msg_type, refusal.ret_list) == (MessageType.RESPONSE_SLURM_RC, [])
    assert has_no_connection(silent_node)


def test_unknown_host_is_not_contacted_and_is_reported_unreachable(cluster):
    with socket.create_server(("127.0.0.2", cluster.port)) as other_host:
        items = read_response(
            send_with_forwarding(cluster, MessageType.REQUEST_PING, uid=USER, nodes="127.0.0.2,n3")
        ).ret_list
        assert {(item.node_name, item.msg_type, item.error) for item in items} == {
            (name, MessageType.RESPONSE_FORWARD_FAILED, Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
            for name in ("127.0.0.2", "n3")
        }
        assert has_no_connection(other_host)


def test_requests_waiting_for_silent_node_are_limited_and_block_no_others(cluster, silent_node):
    with contextlib.ExitStack() as connections:
        for _ in range(MAX_REQUESTS_PER_USER):
            connections.enter_context(send_with_forwarding(cluster, MessageType.REQUEST_PING, uid=USER, nodes="n2"))
            connections.enter_context(silent_node.accept()[0])
        over_limit = read_response(send_with_forwarding(cluster, MessageType.REQUEST_PING, uid=USER, nodes="n2"))
        assert over_limit.msg_type == MessageType.RESPONSE_PING_SLURMD
        assert [item.error for item in over_limit.ret_list] == [Errno.ESLURMD_TOO_MANY_RPCS]
        connections.enter_context(send_with_forwarding(cluster, MessageType.REQUEST_PING, uid=0, nodes="n2"))
        connections.enter_context(silent_node.accept()[0])
        assert cluster.node.call(MessageType.REQUEST_PING).msg_type == MessageType.RESPONSE_PING_SLURMD


def test_step_stat_counts_as_long_running_request(cluster, silent_node):
    """A query takes a second for 1500 processes, and a user may repeat it at any rate."""
    cluster.launch(7, "exec sleep 60")
    with contextlib.ExitStack() as connections:
        for _ in range(MAX_REQUESTS_PER_USER):
            connections.enter_context(
                send_with_forwarding(cluster, MessageType.REQUEST_PING, uid=OWNER.pw_uid, nodes="n2")
            )
            connections.enter_context(silent_node.accept()[0])
        over_limit = read_response(
            send_with_forwarding(
                cluster, MessageType.REQUEST_JOB_STEP_STAT, BATCH_STEP_OF_7, uid=OWNER.pw_uid, nodes="n1"
            )
        )
        code = decode_body(over_limit.msg_type, over_limit.body, over_limit.version).return_code
        assert code == Errno.ESLURMD_TOO_MANY_RPCS


def test_long_request_limits_isolate_users_and_controllers():
    assert not has_capacity({USER: MAX_REQUESTS_PER_USER}, USER, {0})
    assert has_capacity({USER: MAX_REQUESTS_PER_USER}, USER + 1, {0})
    full = {USER + index: 1 for index in range(MAX_USER_REQUESTS)}
    assert not has_capacity(full, 5, {0})
    assert has_capacity(full, 0, {0})
    assert has_capacity(full | {0: MAX_CONTROLLER_REQUESTS - 1}, 0, {0})
    assert not has_capacity({0: MAX_CONTROLLER_REQUESTS}, 0, {0})


def test_slow_sender_does_not_hold_handler():
    listener = Listener("127.0.0.1", 0, max_message=1 << 20)
    listener.open()
    handlers = [threading.Thread(target=listener.next, args=(10 * INLINE_READ_TIMEOUT_S,)) for _ in range(2)]
    for handler in handlers:
        handler.start()
    deadline_s, pace = time.monotonic() + 3, threading.Event()
    with socket.create_connection(listener.address) as slow_client:
        slow_client.sendall(b"\0\x0f\0\0")
        while any(handler.is_alive() for handler in handlers):
            assert time.monotonic() < deadline_s
            slow_client.sendall(b"x")
            pace.wait(INLINE_READ_TIMEOUT_S / 10)
    listener.close()


def test_a_client_that_does_not_read_does_not_hold_a_handler():
    listener = Listener("127.0.0.1", 0, max_message=1 << 20)
    server_end, client_end = socket.socketpair()
    authority = Authenticator(Signer(MungeKey(b"x" * 32), 0, 0))
    client = ClientConnection(
        IncomingRequest(server_end, ("", 0), b"", MemoryAccount()), listener, authority, SlowRequestPool({0})
    )
    pids = Response(MessageType.RESPONSE_JOB_STEP_PIDS, StepPids(node_name="n1", pid=list(range(1 << 20))))
    client.reply(Frame(MessageType.REQUEST_JOB_STEP_PIDS, 0x2A00), pids)
    client.release()
    assert len(read_response(client_end).body) > 1 << 22
    listener.close()
