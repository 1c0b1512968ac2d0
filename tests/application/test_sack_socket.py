"""The socket at which users get tokens of auth/slurm, asked as FLURM's own commands ask."""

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

from actors.net import sack_socket
from flurm.bridge import users
from flurm.client.errors import NotSetUp
from flurm.client.sack_socket import SackSigner
from flurm.config import Config
from flurm.net.munge_client import exchange
from protocol.auth import Authority, CredentialError, TokenKey, TokenSigner, sack
from protocol.constants import MessageType
from protocol.frame import Frame
from protocol.versions import NEWEST

DAEMON = TokenSigner(TokenKey(b"k" * 32), os.getuid(), os.getgid(), "c", "h")
SITE = Config(slurm_conf="slurm.conf")


@pytest.fixture
def path():
    with tempfile.TemporaryDirectory() as place:
        yield f"{place}/slurm/sack.socket"


@pytest.fixture
def user(path):
    served = sack_socket.serve(path, SITE, DAEMON, lambda: True)
    yield SackSigner.at([f"{path}.of-nobody", path])
    served.close()


def frame_of(signer, body=b"", **how):
    kind = MessageType.REQUEST_PING
    return Frame(kind, NEWEST, 0, body, signer.auth_section(kind, b"", time.time(), **how))


def test_a_token_is_of_who_has_connected(user):
    who = Authority(DAEMON).identify(frame_of(user), time.time())
    assert (who.uid, who.gid, who.told.name) == (os.getuid(), os.getgid(), pwd.getpwuid(os.getuid()).pw_name)


def test_only_a_genuine_token_for_this_user_and_this_body_is_believed(user):
    assert user.sender_of(frame_of(DAEMON), "") == DAEMON.uid
    forger = TokenSigner(TokenKey(b"another"), 0, 0, "c", "h")
    for frame in (frame_of(forger), frame_of(DAEMON, b"other"), frame_of(DAEMON, restrict_uid=os.getuid() + 1)):
        with pytest.raises(CredentialError):
            user.sender_of(frame, "")


@pytest.mark.parametrize("tail", [b"\0\0\0\0\0\0\0\0", b"\xff" * 8, b"\0\0\0\x08\0\0\0\1", b"\0\0\0\x08\0\0\xfa\1"])
def test_what_is_no_request_gets_no_answer_and_harms_nobody(user, path, tail):
    assert exchange(path, b"\x2a\0" + tail) == b""
    assert sack.token_in(exchange(path, sack.create(b"", 0, NEWEST)))


def test_a_socket_that_is_served_is_left_alone(user, path):
    assert sack_socket.serve(path, SITE, DAEMON, lambda: False) is None
    assert Authority(DAEMON).identify(frame_of(user), time.time()).told


def test_a_private_cluster_does_not_take_the_machines_socket(path):
    assert sack_socket.serve(path, Config(), DAEMON, lambda: False) is None
    assert not Path(path).parent.exists()
    with pytest.raises(NotSetUp, match="cannot reach a daemon that creates"):
        frame_of(SackSigner.at([path]))


def test_a_user_whose_groups_are_slow_to_find_holds_up_nobody_and_gets_his_token(path, monkeypatch):
    asked, found, real = threading.Event(), threading.Event(), os.getgrouplist
    monkeypatch.setattr(os, "getgrouplist", lambda *who: asked.set() or (found.wait(20) and real(*who)))
    monkeypatch.setattr(users, "_kept", {})
    served = sack_socket.serve(path, SITE, DAEMON, lambda: not asked.is_set() or found.is_set())
    with contextlib.closing(served), socket.socket(socket.AF_UNIX) as slow:
        served._patience_s = 0.2
        slow.connect(path)
        slow.sendall(sack.create(b"", 0, NEWEST))
        assert asked.wait(5)
        with socket.socket(socket.AF_UNIX) as silent:
            silent.settimeout(5)
            silent.connect(path)
            assert silent.recv(1) == b""  # so much time has passed
        assert sack.token_in(exchange(path, sack.create(b"", 0, NEWEST)))
        found.set()
        slow.settimeout(5)
        assert sack.token_in(slow.recv(65_536))


def test_a_name_service_that_fails_costs_that_request_only(user, path, monkeypatch):
    monkeypatch.setattr(users, "_kept", {})
    with monkeypatch.context() as broken:
        broken.setattr(os, "getgrouplist", Mock(side_effect=OSError("away")))
        assert exchange(path, sack.create(b"", 0, NEWEST)) == b""
    assert Authority(DAEMON).identify(frame_of(user), time.time()).told
