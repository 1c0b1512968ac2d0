"""Requests move on from a silent controller early, without losing its response or submitting a job twice."""

import contextlib
import errno
import os
import socket
import threading

import pytest

from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.version_negotiation import NegotiatingClient
from flurm.config import Config
from flurm.net import persistent, rpc
from protocol.auth import MungeKey, Signer
from protocol.auth.authenticator import NoneSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.frame import FrameReader, decode_frame
from protocol.messages import JobDescription, ReturnCode
from protocol.versions import Version
from tests.support.flurmd import fake_controller

SIGNER = Signer(MungeKey(bytes(64)), os.getuid(), os.getgid())
SUBMIT, PING = MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_PING
NEVER_S = 3600


@pytest.fixture
def hung():
    """A port whose connections the kernel accepts and nobody serves."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


@pytest.fixture
def start_controller():
    """Return a function that starts a controller whose return codes come from a function of the request."""
    with contextlib.ExitStack() as stack:

        def start(code_for=lambda request: 0):
            fake = stack.enter_context(contextlib.closing(fake_controller.FakeController(SIGNER)))
            fake.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, ReturnCode(code_for(request)))
            return fake.address

        yield start


def client_for(*addresses, signer=SIGNER, timeout_s=NEVER_S, silence_s=0.2):
    return ControllerClient(addresses, signer, timeout_s, config=Config(tcp_timeout=silence_s))


def queued_submissions(server):
    """Return the submissions in a listening socket's backlog."""
    frames = []
    server.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        while True:
            with server.accept()[0] as connection:
                reader = FrameReader()
                reader.feed(connection.recv(1 << 20))
                frames.append(bytes(reader.next_frame()))
    return [frame for frame in frames if decode_frame(frame).msg_type == SUBMIT]


def test_hung_controller_is_passed_over_and_then_avoided(hung, start_controller):
    client = client_for(hung.getsockname(), start_controller())
    assert [client.request(SUBMIT, JobDescription()) for _ in range(2)] == [ReturnCode(0)] * 2
    assert len(queued_submissions(hung)) == 1


def test_controller_that_accepts_no_connection_is_passed_over(hung, start_controller):
    hung.listen(0)
    with socket.create_connection(hung.getsockname()):  # This fills the backlog.
        assert client_for(hung.getsockname(), start_controller()).request(PING) == ReturnCode(0)


def test_all_silent_controllers_get_the_same_credential_once(hung):
    with socket.create_server(("127.0.0.1", 0)) as other:
        with pytest.raises(RpcError) as raised:
            client_for(hung.getsockname(), other.getsockname(), timeout_s=0.5).request(SUBMIT, JobDescription())
        (first,), (second,) = queued_submissions(hung), queued_submissions(other)
    assert first == second and raised.value.may_have_executed


@pytest.mark.parametrize(("signer", "size"), [(NoneSigner(0, 0, "here"), 1), (SIGNER, 100_000)])
def test_unrepeatable_or_large_job_never_reaches_a_hung_controller(hung, start_controller, monkeypatch, signer, size):
    monkeypatch.setattr(fake_controller, "authenticate", lambda *_: None)
    client = client_for(hung.getsockname(), start_controller(), signer=signer, silence_s=1)
    assert client.request(SUBMIT, JobDescription(script="#" * size)) == ReturnCode(0)
    assert not queued_submissions(hung)


def test_slow_request_stays_with_a_controller_that_answers_pings(hung, start_controller):
    def reply_slowly(request):
        threading.Event().wait(1.2 if request.msg_type == SUBMIT else 0)
        return 0

    client = client_for(start_controller(reply_slowly), hung.getsockname(), silence_s=1)
    assert client.request(SUBMIT, JobDescription()) == ReturnCode(0)
    assert not queued_submissions(hung)


@pytest.mark.parametrize(
    "code", [Errno.ESLURM_IN_STANDBY_MODE, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR, errno.EAGAIN]
)
def test_late_response_counts_if_the_backup_cannot_serve(start_controller, code):
    backup_asked = threading.Event()
    primary = start_controller(lambda _: 0 if backup_asked.wait(30) else 1)
    backup = start_controller(lambda _: backup_asked.set() or code)
    assert client_for(primary, backup).request(SUBMIT, JobDescription()) == ReturnCode(0)


def test_version_probe_passes_over_a_hung_controller(hung, start_controller):
    client = NegotiatingClient(client_for(hung.getsockname(), start_controller()))
    client.prefer_version(Version.V24_11)
    assert (client.version, hung.getsockname() in client.failed_addresses) == (Version.V24_11, True)


def test_silent_accounting_server_is_tried_again_after_the_others(monkeypatch):
    attempts = []

    def time_out(address, timeout_s, *_):
        attempts.append((address[0], timeout_s))
        raise TimeoutError

    monkeypatch.setattr(persistent, "_open_socket", time_out)
    with pytest.raises(rpc.UnreachableError):
        persistent.connect_to_accounting([("c1", 1), ("c2", 1)], "test", SIGNER, silence_s=2)
    assert attempts == [("c1", 2), ("c2", 2), ("c1", 10), ("c2", 10)]
