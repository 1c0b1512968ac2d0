"""The SACK socket, which issues auth/slurm tokens, tested through FLURM's own client."""

import contextlib
import os
import pwd
import socket
import tempfile
import threading
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from flurm.client.errors import NotConfiguredError
from flurm.client.sack_socket import SackSigner
from flurm.config import Config
from flurm.controller import sack_socket
from flurm.net.munge_client import exchange
from flurm.slurm import name_service
from protocol.auth import Authenticator, CredentialError, TokenKey, TokenSigner, sack
from protocol.constants import MessageType
from protocol.frame import Frame
from protocol.versions import NEWEST

DAEMON = TokenSigner(TokenKey(b"k" * 32), os.getuid(), os.getgid(), "c", "h")
SITE = Config(slurm_conf="slurm.conf")


@pytest.fixture
def path():
    with tempfile.TemporaryDirectory() as directory:
        yield f"{directory}/slurm/sack.socket"


@pytest.fixture
def user_signer(path):
    server = sack_socket.start_sack_socket(path, SITE, DAEMON, lambda: True)
    yield SackSigner.from_sockets([f"{path}.of-nobody", path])
    server.close()


def make_frame(signer, body=b"", **options):
    msg_type = MessageType.REQUEST_PING
    return Frame(msg_type, NEWEST, 0, body, signer.auth_section(msg_type, b"", time.time(), **options))


def test_token_identifies_connected_user(user_signer):
    identity = Authenticator(DAEMON).identify(make_frame(user_signer), time.time())
    assert (identity.uid, identity.gid, identity.token_identity.name) == (
        os.getuid(),
        os.getgid(),
        pwd.getpwuid(os.getuid()).pw_name,
    )


def test_token_is_accepted_only_with_right_key_user_and_body(user_signer):
    assert user_signer.authenticate(make_frame(DAEMON), "") == DAEMON.uid
    forger = TokenSigner(TokenKey(b"another"), 0, 0, "c", "h")
    for frame in (make_frame(forger), make_frame(DAEMON, b"other"), make_frame(DAEMON, restrict_uid=os.getuid() + 1)):
        with pytest.raises(CredentialError):
            user_signer.authenticate(frame, "")


@pytest.mark.parametrize("tail", [b"\0\0\0\0\0\0\0\0", b"\xff" * 8, b"\0\0\0\x08\0\0\0\1", b"\0\0\0\x08\0\0\xfa\1"])
def test_malformed_request_gets_no_response_and_server_continues(user_signer, path, tail):
    assert exchange(path, b"\x2a\0" + tail) == b""
    assert sack.decode_create_response(exchange(path, sack.encode_create_request(b"", 0, NEWEST)))


def test_socket_in_use_is_not_replaced(user_signer, path):
    assert sack_socket.start_sack_socket(path, SITE, DAEMON, lambda: False) is None
    assert Authenticator(DAEMON).identify(make_frame(user_signer), time.time()).token_identity


def test_private_cluster_does_not_bind_system_socket(path):
    assert sack_socket.start_sack_socket(path, Config(), DAEMON, lambda: False) is None
    assert not Path(path).parent.exists()
    with pytest.raises(NotConfiguredError, match="cannot reach a daemon that creates"):
        make_frame(SackSigner.from_sockets([path]))


def test_slow_group_lookup_blocks_no_other_client_and_completes(path, monkeypatch):
    lookup_started, lookup_done, real_getgrouplist = threading.Event(), threading.Event(), os.getgrouplist
    monkeypatch.setattr(
        os, "getgrouplist", lambda *args: lookup_started.set() or (lookup_done.wait(20) and real_getgrouplist(*args))
    )
    monkeypatch.setattr(name_service, "_cache", {})
    server = sack_socket.start_sack_socket(
        path, SITE, DAEMON, lambda: not lookup_started.is_set() or lookup_done.is_set()
    )
    with contextlib.closing(server), socket.socket(socket.AF_UNIX) as slow:
        server._timeout_s = 0.2
        slow.connect(path)
        slow.sendall(sack.encode_create_request(b"", 0, NEWEST))
        assert lookup_started.wait(5)
        with socket.socket(socket.AF_UNIX) as silent:
            silent.settimeout(5)
            silent.connect(path)
            assert silent.recv(1) == b""  # the connection timeout has now passed
        assert sack.decode_create_response(exchange(path, sack.encode_create_request(b"", 0, NEWEST)))
        lookup_done.set()
        slow.settimeout(5)
        assert sack.decode_create_response(slow.recv(65_536))


def test_name_service_failure_affects_only_that_request(user_signer, path, monkeypatch):
    monkeypatch.setattr(name_service, "_cache", {})
    with monkeypatch.context() as patch:
        patch.setattr(os, "getgrouplist", Mock(side_effect=OSError("away")))
        assert exchange(path, sack.encode_create_request(b"", 0, NEWEST)) == b""
    assert Authenticator(DAEMON).identify(make_frame(user_signer), time.time()).token_identity
