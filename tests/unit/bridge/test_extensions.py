"""Authorization of FLURM's own requests. The cases come from the tables, so new requests are covered."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest

from flurm.bridge import extensions
from flurm.bridge.authorization import Role
from flurm.bridge.context import Context
from flurm.bridge.replies import rc_response
from flurm.core.effects import Done, Rejected
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.versions import NEWEST_VERSION
from flurm.node.daemon import requests as node_requests
from flurm.node.daemon.authorization import RpcAccess
from protocol.auth import Authenticator, NoneSigner
from protocol.constants import MessageType
from protocol.directory_cleanup import CLEAN_PREFIX
from protocol.errno import Errno
from protocol.messages import ForwardData
from protocol.tunnels import TUNNEL_PREFIX
from protocol.versions import NEWEST

ALICE, SLURM = 1001, 64030
OPEN_ROLES = (Role.ANY_USER, Role.OWNER)


def send(address, uid):
    cluster = Cluster(settings=Settings(slurm_user_id=SLURM), machine_version=NEWEST_VERSION)
    authority = Authenticator(NoneSigner(0, 0, "host"), privileged_uids=frozenset({0, SLURM}))
    return extensions.forward_data(ForwardData(address), Context(cluster, NEWEST, uid, uid, 1000, authority=authority))


def test_only_the_expected_extensions_are_open_to_users():
    open_to_users = {name for name, row in extensions.TABLE.items() if row.permission.role in OPEN_ROLES}
    assert open_to_users == {
        "/dev/null/flurm-gateway",
        "/dev/null/flurm-code",
        "/dev/null/flurm-credentials",
        "/dev/null/flurm-logout/",
        "/dev/null/flurm-runs/",
        "/dev/null/flurm-retained/",
        "/dev/null/flurm-gpus",
        "/dev/null/flurm-quotas",
        "/dev/null/flurm-notify",
    }


@pytest.mark.parametrize("name", [n for n, row in extensions.TABLE.items() if row.permission.role not in OPEN_ROLES])
def test_users_do_not_reach_a_restricted_handler(name, monkeypatch):
    row = extensions.TABLE[name]
    monkeypatch.setitem(extensions.TABLE, name, row._replace(handler=lambda request, context: Done()))
    assert [send(name, uid) for uid in (ALICE, SLURM, 0)] == [Rejected(row.permission.error), Done(), Done()]


@pytest.mark.parametrize(
    "address", [None, "", "/tmp/x", "/dev/null/flurm-x", "/dev/null/flurm-run/1", "/dev/null/flurm-run1"]
)
def test_unknown_address_reaches_no_handler(address, monkeypatch):
    for name, row in extensions.TABLE.items():
        monkeypatch.setitem(extensions.TABLE, name, row._replace(handler=lambda request, context: Done()))
    assert send(address, 0) == rc_response(errno.EINVAL)


def test_logout_concerns_only_the_caller():
    assert send("/dev/null/flurm-logout/1/2000", ALICE).command.user_id == ALICE


@pytest.mark.parametrize("uid", [0, ALICE])
def test_flurmd_opens_a_tunnel_only_for_the_owner(uid):
    system = SimpleNamespace(call=lambda *_: ALICE + 1)
    exchange = SimpleNamespace(record=ForwardData(f"{TUNNEL_PREFIX}1", 2, b"{}"), identity=SimpleNamespace(uid=uid))
    response = node_requests.EXTENSIONS[TUNNEL_PREFIX].route.serve(exchange, system)
    assert response == node_requests.rc_response(Errno.ESLURM_USER_ID_MISSING)


@pytest.mark.parametrize("name", [name for name in node_requests.EXTENSIONS if name != TUNNEL_PREFIX])
def test_flurmd_refuses_other_users(name, monkeypatch):
    monkeypatch.setattr(node_requests.job_output, "output_owner", lambda request, caller, system: ALICE + 1)
    monkeypatch.setattr(node_requests.job_files, "directory_owner", lambda address, caller, system: ALICE + 1)
    system = SimpleNamespace(env=SimpleNamespace(settings=SimpleNamespace(trusted_uids={0})))
    has_owner = node_requests.EXTENSIONS[name].route.access is RpcAccess.OWNER

    def authorize(uid):
        frame = SimpleNamespace(msg_type=MessageType.REQUEST_FORWARD_DATA)
        record = ForwardData(name + ("1" if name == CLEAN_PREFIX else "1/stdout/0") * has_owner)
        exchange = SimpleNamespace(frame=frame, record=record, identity=SimpleNamespace(uid=uid))
        return node_requests.authorize_request(exchange, system)

    assert (authorize(ALICE), authorize(0)) == (node_requests.rc_response(Errno.ESLURM_USER_ID_MISSING), None)
