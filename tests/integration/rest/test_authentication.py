"""Tests that HTTP requests are authenticated, and are authorized in the same way as Slurm RPCs."""

import os
import pwd
import time

import pytest
from starlette.requests import HTTPConnection

from flurm.client.scontrol import command as scontrol
from flurm.net.server.http_servers import PEER
from flurm.net.server.peer_credentials import PeerCredentials
from flurm.web.auth import HttpUser, PersistentRpcError
from protocol.auth import CredentialError, TokenKey, make_user_token
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import PartitionUpdate

NOBODY = pwd.getpwnam("nobody")
OWN_NAME = pwd.getpwuid(os.getuid()).pw_name


@pytest.fixture(scope="module")
def controller(server):
    return server.application


def authenticate(controller, headers=(), peer=None):
    """Return the authenticated caller of a request with these headers and peer credentials."""
    raw = [(name.lower().encode(), value.encode()) for name, value in dict(headers).items()]
    scope = {"type": "http", "headers": raw, "client": ("127.0.0.1", 4711), "state": {PEER: peer} if peer else {}}
    return HttpUser.authenticate(controller.system, HTTPConnection(scope))


def token_of(controller, name, issued_s=None):
    return make_user_token(controller.system.env.authority.jwt_key, name, issued_s or time.time())


def test_scontrol_token_works_without_jwt_configuration(server, controller):
    name, _, token = server.run_command(scontrol, "token username=nobody").strip().partition("=")
    assert name == "SLURM_JWT"
    assert authenticate(controller, {"X-SLURM-USER-TOKEN": token}).uid == NOBODY.pw_uid
    assert authenticate(controller, {"Authorization": f"Bearer {token}"}).name == "nobody"


def test_missing_expired_or_forged_token_is_rejected(controller):
    expired, forged = (
        token_of(controller, "root", time.time() - 4000),
        make_user_token(TokenKey(b"x"), "root", time.time()),
    )
    for headers in ({}, {"X-SLURM-USER-NAME": "root"}, {"X-SLURM-USER-TOKEN": expired}, {"X-SLURM-USER-TOKEN": forged}):
        with pytest.raises(CredentialError):
            authenticate(controller, headers)


def test_only_privileged_users_may_impersonate(controller):
    owner_headers = {"X-SLURM-USER-TOKEN": token_of(controller, OWN_NAME), "X-SLURM-USER-NAME": "nobody"}
    assert authenticate(controller, owner_headers).uid == NOBODY.pw_uid
    with pytest.raises(CredentialError):
        authenticate(controller, {"X-SLURM-USER-TOKEN": token_of(controller, "nobody"), "X-SLURM-USER-NAME": "root"})
    with pytest.raises(CredentialError):
        authenticate(controller, {"X-SLURM-USER-NAME": "root"}, PeerCredentials(1, NOBODY.pw_uid, NOBODY.pw_gid))


def test_user_name_header_may_be_utf8(controller, monkeypatch):
    monkeypatch.setattr(pwd, "getpwnam", {"jürgen": NOBODY}.__getitem__)
    headers = {"X-SLURM-USER-TOKEN": token_of(controller, "jürgen"), "X-SLURM-USER-NAME": "jürgen"}
    assert authenticate(controller, headers).uid == NOBODY.pw_uid


def test_rpc_permissions_apply_to_http_requests(controller):
    partition = PartitionUpdate(name="more")
    with pytest.raises(PersistentRpcError) as error:
        authenticate(controller, peer=PeerCredentials(1, NOBODY.pw_uid, 1)).ask(
            MessageType.REQUEST_CREATE_PARTITION, partition
        )
    assert error.value.code == Errno.ESLURM_USER_ID_MISSING
    authenticate(controller, peer=PeerCredentials(1, 0, 0)).ask(MessageType.REQUEST_CREATE_PARTITION, partition)
    assert "more" in controller.system.env.published.cluster.partitions
