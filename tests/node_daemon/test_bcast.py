"""Files that sbcast sends: written by their user alone, and only where a controller has signed for it."""

import errno
import os
import stat
import time
from types import SimpleNamespace

import pytest

from actors.node_daemon import bcast
from actors.node_daemon import messages as m
from actors.node_daemon.exchange import code
from flurm.net import rpc
from protocol.auth import Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import BroadcastFlag, MessageType
from protocol.credential import sbcast_credential
from protocol.errno import Errno
from protocol.messages import Allocation, AllocationList, ReturnCode
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.credentials import SbcastCredential
from protocol.messages.launch import FileBcast
from protocol.versions import Version
from tests.node_daemon.conftest import USER, Cluster
from tests.node_daemon.controller import Node

INVALID = Errno.ESLURMD_INVALID_JOB_CREDENTIAL
LAST, FORCE = BroadcastFlag.LAST_BLOCK, BroadcastFlag.FORCE


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster()
    cluster.start()
    yield cluster
    cluster.close()


def signed(cluster, signer=None, nodes="n1", ago_s=0):
    """A credential for files of `USER`."""
    now_s = time.time() - ago_s
    identity = UserIdentity(uid=USER.pw_uid, gid=USER.pw_gid, gids=[USER.pw_gid])
    told = SbcastCredential(id=identity, ctime=int(now_s), expiration=int(now_s + 600), job_id=7, nodes=nodes)
    return sbcast_credential(told, Version.V24_11, signer or cluster.signer, now_s)


def send(cluster, block, uid=USER.pw_uid, **changes):
    """What the daemon answers to a block."""
    given = {"block_no": 1, "flags": int(LAST), "modes": 0o750, "fname": str(cluster.work / "sent"), "block": block}
    record = FileBcast(**(given | {"cred": signed(cluster)} | changes))
    return Node(cluster.node.address, Signer(cluster.signer.key, uid, uid)).code(MessageType.REQUEST_FILE_BCAST, record)


def test_a_file_comes_in_blocks_and_is_its_users(cluster):
    assert send(cluster, b"one ", flags=0) == 0
    assert send(cluster, b"two", block_no=2, block_offset=4, mtime=1000, atime=2000) == 0
    sent = cluster.work / "sent"
    found = sent.stat()
    assert (sent.read_bytes(), found.st_uid, found.st_mtime) == (b"one two", USER.pw_uid, 1000)
    assert stat.S_IMODE(found.st_mode) == 0o750
    assert send(cluster, b"new") == errno.EEXIST
    assert send(cluster, b"new", flags=int(LAST | FORCE)) == 0
    assert sent.read_bytes() == b"new"
    assert send(cluster, b"slow", flags=int(LAST | FORCE), cred=signed(cluster, ago_s=500)) == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")
def test_nothing_is_written_where_its_user_may_not(cluster):
    assert send(cluster, b"x", fname=str(cluster.place / "spool" / "x")) == errno.EACCES
    assert send(cluster, b"x", fname="relative") == errno.EINVAL


def test_only_who_has_a_controllers_word_for_it_sends_files(cluster):
    own = Signer(cluster.signer.key, USER.pw_uid, USER.pw_gid)
    if os.geteuid() == 0:
        assert send(cluster, b"x", cred=signed(cluster, own)) == INVALID
    assert send(cluster, b"x", cred=signed(cluster, nodes="n2")) == INVALID
    assert send(cluster, b"x", cred=signed(cluster, ago_s=700)) == INVALID
    assert send(cluster, b"x", cred=SbcastCredential()) == INVALID
    assert send(cluster, b"x", uid=4711) == Errno.ESLURM_USER_ID_MISSING


def parts(version, **ids_by_nodes):
    """A list of parts as a node reads it: since 25.11 the id is in another place."""
    told = [Allocation(job_id=own, step_id=StepId(job_id=own), node_list=nodes) for nodes, own in ids_by_nodes.items()]
    kind = MessageType.RESPONSE_HET_JOB_ALLOCATION
    return decode_body(kind, encode_body(kind, AllocationList(told), version), version)


@pytest.mark.parametrize(
    ("word", "number", "written_for"),
    [
        (parts(Version.V24_11, n2=7, n1=8), 0, [8]),
        (parts(Version.V26_05, n2=7, n1=8), 0, [8]),
        (parts(Version.V24_11, n1=7), 0, [7]),
        (ReturnCode(Errno.ESLURM_NOT_HET_JOB_LEADER), 0, [7]),
        (parts(Version.V24_11, n2=7), Errno.ESLURMD_CREDENTIAL_REVOKED, []),
        (ReturnCode(Errno.ESLURM_ALREADY_DONE), Errno.ESLURMD_CREDENTIAL_REVOKED, []),
        (ReturnCode(errno.EAGAIN), Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, []),
        (None, Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, []),
    ],
    ids=["second part", "second part, 26.05", "plain", "named by itself", "elsewhere", "ended", "busy", "away"],
)
def test_a_file_that_comes_before_its_job_goes_where_a_controller_says_or_nowhere(
    monkeypatch, word, number, written_for
):
    def call(*_):
        if word is None:
            raise rpc.Unreachable("no controller answers")
        return SimpleNamespace(body=word)

    orders = []
    monkeypatch.setattr(bcast, "have_done", lambda order, *_: orders.append(order) or (0,))
    env = SimpleNamespace(
        authority=SimpleNamespace(believes_launches=True),
        settings=SimpleNamespace(node_name="n1", private_dirs={"/tmp": "/local"}),
        controllers=SimpleNamespace(call=call),
    )
    knows_no_job = SimpleNamespace(env=env, call=lambda _, asked, _s: {m.PartOf(7, 0): 7, m.OwnerOf(7): None}[asked])
    credential = SbcastCredential(expiration=int(time.time() + 600), job_id=7, nodes="n1")
    block = SimpleNamespace(record=FileBcast(fname="/tmp/sent", cred=credential))
    assert bcast.take_block(block, knows_no_job) == code(number)
    assert [order["for_job"] for order in orders] == written_for
