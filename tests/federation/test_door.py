"""Who may speak as a sibling."""

import socket
import time
from types import SimpleNamespace

import pytest

from actors.federation.door import is_of_a_sibling, welcome
from actors.published import Published
from protocol.auth import Authority, Signer
from protocol.auth.munge import MungeKey
from protocol.dbd_constants import PersistType
from protocol.errno import Errno
from protocol.messages import PersistInit
from protocol.persist import Form, PersistClient
from tests.core.world import ALICE, ROOT, World
from tests.federation.league import League

KEY, SLURM_USER = MungeKey(bytes(range(64))), 64030
MEMBER = League(slurm_user_id=SLURM_USER).a.cluster


def knocked(uid=ROOT, name="b", key=KEY, cluster=MEMBER, in_charge=True) -> tuple[int, int]:
    """The number in the answer, and how many visits have begun."""
    published, visits = Published(), []
    published.cluster, published.in_charge = cluster, in_charge
    env = SimpleNamespace(published=published, authority=Authority(Signer(KEY, ROOT, ROOT)), accounts=None)
    client, init = PersistClient(Form.CONTROLLER), PersistInit(0, name, PersistType.FED, 6817)
    data = client.initiate(init, Signer(key, uid, uid), time.time())[4:]
    assert is_of_a_sibling(data)
    theirs, ours = socket.socketpair()
    with theirs, ours:
        arrival = SimpleNamespace(connection=ours, data=data, peer=("127.0.0.1", 1))
        welcome(arrival, SimpleNamespace(env=env, start_child=lambda *how: visits.append(how)))
        client.receive_data(theirs.recv(4096))
    reply = client.next_event().reply
    assert reply.ret_info == client.newest
    return reply.rc, len(visits)


@pytest.mark.parametrize("uid", [ROOT, SLURM_USER])
def test_root_and_slurm_user_may_in_the_name_of_a_member(uid):
    assert knocked(uid) == (0, 1)


@pytest.mark.parametrize(
    ("how", "refusal"),
    [
        ({"uid": ALICE}, Errno.ESLURM_USER_ID_MISSING),
        ({"key": MungeKey(bytes(64))}, Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR),
        ({"name": "stranger"}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"name": "a"}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"name": None}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"cluster": World().cluster}, Errno.ESLURM_INVALID_CLUSTER_NAME),
        ({"in_charge": False}, Errno.ESLURM_IN_STANDBY_MODE),
    ],
)
def test_nobody_else_may(how, refusal):
    assert knocked(**how) == (refusal, 0)
