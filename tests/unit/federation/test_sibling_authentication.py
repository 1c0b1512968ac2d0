"""Tests of which clients may open a sibling connection."""

import socket
import time
from types import SimpleNamespace

import pytest

from flurm.controller.published import Published
from flurm.controller.rpc.sibling_auth import accept_sibling, is_sibling_handshake
from protocol.auth import Authenticator, Signer
from protocol.auth.munge import MungeKey
from protocol.dbd_constants import PersistType
from protocol.errno import Errno
from protocol.messages import PersistInit
from protocol.persist import PersistClient, PersistTarget
from tests.support.core.world import ALICE, ROOT, World
from tests.support.federation.harness import FederationHarness

KEY, SLURM_USER = MungeKey(bytes(range(64))), 64030
MEMBER = FederationHarness(slurm_user_id=SLURM_USER).a.cluster


def try_connect(uid=ROOT, name="b", key=KEY, cluster=MEMBER, is_active_leader=True) -> tuple[int, int]:
    """Perform a sibling handshake and return (return code, number of sessions started)."""
    published, sessions = Published(), []
    published.cluster, published.is_active_leader = cluster, is_active_leader
    env = SimpleNamespace(published=published, authority=Authenticator(Signer(KEY, ROOT, ROOT)), accounts=None)
    client, init = PersistClient(PersistTarget.CONTROLLER), PersistInit(0, name, PersistType.FED, 6817)
    data = client.initiate(init, Signer(key, uid, uid), time.time())[4:]
    assert is_sibling_handshake(data)
    client_socket, server_socket = socket.socketpair()
    with client_socket, server_socket:
        arrival = SimpleNamespace(connection=server_socket, data=data, peer=("127.0.0.1", 1))
        accept_sibling(arrival, SimpleNamespace(env=env, start_child=lambda *args: sessions.append(args)))
        client.receive_data(client_socket.recv(4096))
    reply = client.next_event().reply
    assert reply.ret_info == client.max_version
    return reply.rc, len(sessions)


@pytest.mark.parametrize("uid", [ROOT, SLURM_USER])
def test_root_and_slurm_user_may_connect_as_member(uid):
    assert try_connect(uid) == (0, 1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"uid": ALICE}, Errno.ESLURM_USER_ID_MISSING),
        ({"key": MungeKey(bytes(64))}, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR),
        ({"name": "stranger"}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"name": "a"}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"name": None}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"cluster": World().cluster}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"is_active_leader": False}, Errno.ESLURM_IN_STANDBY_MODE),
    ],
)
def test_other_connections_are_rejected(options, error):
    assert try_connect(**options) == (error, 0)
