"""Who an HTTP request comes from, and that what he asks is decided as if it had come by TCP."""

from __future__ import annotations

import os
import pwd
import time

import pytest
from starlette.requests import HTTPConnection

from actors.net.http_servers import PEER
from actors.net.peer_credentials import Credentials
from flurm.client.scontrol import command as scontrol
from flurm.web.asking import Asker, TurnedDown
from protocol.auth import CredentialError, TokenKey, make_user_token
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import PartitionUpdate

NOBODY = pwd.getpwnam("nobody")
OWN_NAME = pwd.getpwuid(os.getuid()).pw_name


@pytest.fixture(scope="module")
def controller(served):
    return served.application


def asker(controller, headers=(), peer=None):
    raw = [(name.lower().encode(), value.encode()) for name, value in dict(headers).items()]
    scope = {"type": "http", "headers": raw, "client": ("127.0.0.1", 4711), "state": {PEER: peer} if peer else {}}
    return Asker.of(controller.system, HTTPConnection(scope))


def token_of(controller, name, made_s=None):
    return make_user_token(controller.system.env.authority.jwt_key, name, made_s or time.time())


def test_scontrol_gives_a_token_on_a_cluster_that_was_told_nothing_of_tokens(served, controller):
    name, _, token = served.printed(scontrol, "token username=nobody").strip().partition("=")
    assert name == "SLURM_JWT"
    assert asker(controller, {"X-SLURM-USER-TOKEN": token}).uid == NOBODY.pw_uid
    assert asker(controller, {"Authorization": f"Bearer {token}"}).name == "nobody"


def test_nobody_is_known_by_a_name_alone_or_by_a_token_that_is_old_or_forged(controller):
    old, forged = token_of(controller, "root", time.time() - 4000), make_user_token(TokenKey(b"x"), "root", time.time())
    for headers in ({}, {"X-SLURM-USER-NAME": "root"}, {"X-SLURM-USER-TOKEN": old}, {"X-SLURM-USER-TOKEN": forged}):
        with pytest.raises(CredentialError):
            asker(controller, headers)


def test_only_the_privileged_speak_for_others(controller):
    own = {"X-SLURM-USER-TOKEN": token_of(controller, OWN_NAME), "X-SLURM-USER-NAME": "nobody"}
    assert asker(controller, own).uid == NOBODY.pw_uid
    with pytest.raises(CredentialError):
        asker(controller, {"X-SLURM-USER-TOKEN": token_of(controller, "nobody"), "X-SLURM-USER-NAME": "root"})
    with pytest.raises(CredentialError):
        asker(controller, {"X-SLURM-USER-NAME": "root"}, Credentials(1, NOBODY.pw_uid, NOBODY.pw_gid))


def test_a_user_may_name_himself_in_utf8(controller, monkeypatch):
    monkeypatch.setattr(pwd, "getpwnam", {"jürgen": NOBODY}.__getitem__)
    headers = {"X-SLURM-USER-TOKEN": token_of(controller, "jürgen"), "X-SLURM-USER-NAME": "jürgen"}
    assert asker(controller, headers).uid == NOBODY.pw_uid


def test_the_table_of_rights_decides(controller):
    partition = PartitionUpdate(name="more")
    with pytest.raises(TurnedDown) as refusal:
        asker(controller, peer=Credentials(1, NOBODY.pw_uid, 1)).ask(MessageType.REQUEST_CREATE_PARTITION, partition)
    assert refusal.value.number == Errno.ESLURM_USER_ID_MISSING
    asker(controller, peer=Credentials(1, 0, 0)).ask(MessageType.REQUEST_CREATE_PARTITION, partition)
    assert "more" in controller.system.env.published.cluster.partitions
