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
from protocol.constants import BroadcastFlag, MessageType
from protocol.credential import sbcast_credential
from protocol.errno import Errno
from protocol.messages.common import UserIdentity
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


def test_a_file_is_refused_where_nobody_says_whose_private_folders_it_is_for():
    def away(*_):
        raise rpc.Unreachable("no controller answers")

    env = SimpleNamespace(
        authority=SimpleNamespace(believes_launches=True),
        settings=SimpleNamespace(node_name="n1", private_dirs={"/tmp": "/local"}),
        controllers=SimpleNamespace(call=away),
    )
    knows_no_job = SimpleNamespace(env=env, call=lambda _, asked, _s: {m.PartOf(7, 0): 7, m.OwnerOf(7): None}[asked])
    credential = SbcastCredential(expiration=int(time.time() + 600), job_id=7, nodes="n1")
    block = SimpleNamespace(record=FileBcast(fname="/tmp/sent", cred=credential))
    assert bcast.take_block(block, knows_no_job) == code(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
