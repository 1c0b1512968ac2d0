"""Tests that sbcast files are written as their user, and only with a controller's credential."""

import errno
import os
import platform
import stat
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

from flurm.net import rpc
from flurm.node.daemon import bcast
from flurm.node.daemon import messages as m
from flurm.node.daemon.rpc_exchange import rc_response
from protocol.auth import Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import BroadcastFlag, MessageType
from protocol.credential import sign_sbcast_credential
from protocol.errno import Errno
from protocol.messages import Allocation, AllocationList, ReturnCode
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.credentials import SbcastCredential
from protocol.messages.launch import FileBcast
from protocol.versions import Version
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import NodeClient
from tests.support.waiting import poll
from tests.thorough import thorough_only

INVALID = Errno.ESLURMD_INVALID_JOB_CREDENTIAL
LAST, FORCE = BroadcastFlag.LAST_BLOCK, BroadcastFlag.FORCE


@pytest.fixture(scope="module")
def cluster():
    cluster = FlurmdCluster()
    cluster.start()
    yield cluster
    cluster.close()


def signed_credential(cluster, signer=None, nodes="n1", ago_s=0):
    """Return a signed sbcast credential for `USER`."""
    now_s = time.time() - ago_s
    identity = UserIdentity(uid=USER.pw_uid, gid=USER.pw_gid, gids=[USER.pw_gid])
    credential = SbcastCredential(id=identity, ctime=int(now_s), expiration=int(now_s + 600), job_id=7, nodes=nodes)
    return sign_sbcast_credential(credential, Version.V24_11, signer or cluster.signer, now_s)


def send_block(cluster, block, uid=USER.pw_uid, **changes):
    """Send one block of a file and return the daemon's return code."""
    defaults = {"block_no": 1, "flags": int(LAST), "modes": 0o750, "fname": str(cluster.work / "sent"), "block": block}
    record = FileBcast(**(defaults | {"cred": signed_credential(cluster)} | changes))
    return NodeClient(cluster.node.address, Signer(cluster.signer.key, uid, uid)).call_rc(
        MessageType.REQUEST_FILE_BCAST, record
    )


def test_file_is_assembled_from_blocks_and_owned_by_user(cluster):
    assert send_block(cluster, b"one ", flags=0) == 0
    assert send_block(cluster, b"two", block_no=2, block_offset=4, mtime=1000, atime=2000) == 0
    path = cluster.work / "sent"
    file_stat = path.stat()
    assert (path.read_bytes(), file_stat.st_uid, file_stat.st_mtime) == (b"one two", USER.pw_uid, 1000)
    assert stat.S_IMODE(file_stat.st_mode) == 0o750
    assert send_block(cluster, b"new") == errno.EEXIST
    assert send_block(cluster, b"new", flags=int(LAST | FORCE)) == 0
    assert path.read_bytes() == b"new"
    assert send_block(cluster, b"slow", flags=int(LAST | FORCE), cred=signed_credential(cluster, ago_s=500)) == 0


@thorough_only
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_daemon_returns_its_memory_after_transfers(cluster):
    def send_file(number):
        return send_block(cluster, os.urandom(1_000_000), fname=str(cluster.work / f"large{number}"))

    daemon = psutil.Process(cluster.process.pid)
    assert send_file(0) == 0
    limit = daemon.memory_info().rss + (8 << 20)
    with ThreadPoolExecutor(32) as pool:
        assert set(pool.map(send_file, range(1, 97))) == {0}

    assert poll(lambda: daemon.memory_info().rss < limit, 60, 0.2)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")
def test_forbidden_or_relative_destination_is_rejected(cluster):
    assert send_block(cluster, b"x", fname=str(cluster.directory / "spool" / "x")) == errno.EACCES
    assert send_block(cluster, b"x", fname="relative") == errno.EINVAL


def test_transfer_requires_valid_controller_credential(cluster):
    user_signer = Signer(cluster.signer.key, USER.pw_uid, USER.pw_gid)
    if os.geteuid() == 0:
        assert send_block(cluster, b"x", cred=signed_credential(cluster, user_signer)) == INVALID
    assert send_block(cluster, b"x", cred=signed_credential(cluster, nodes="n2")) == INVALID
    assert send_block(cluster, b"x", cred=signed_credential(cluster, ago_s=700)) == INVALID
    assert send_block(cluster, b"x", cred=SbcastCredential()) == INVALID
    assert send_block(cluster, b"x", uid=4711) == Errno.ESLURM_USER_ID_MISSING


def hetjob_components(version, **ids_by_nodes):
    """Return a hetjob's allocations as a node decodes them. Since 25.11 the id is in another field."""
    allocations = [
        Allocation(job_id=job_id, step_id=StepId(job_id=job_id), node_list=nodes)
        for nodes, job_id in ids_by_nodes.items()
    ]
    kind = MessageType.RESPONSE_HET_JOB_ALLOCATION
    return decode_body(kind, encode_body(kind, AllocationList(allocations), version), version)


@pytest.mark.parametrize(
    ("response", "return_code", "written_for"),
    [
        (hetjob_components(Version.V24_11, n2=7, n1=8), 0, [8]),
        (hetjob_components(Version.V26_05, n2=7, n1=8), 0, [8]),
        (hetjob_components(Version.V24_11, n1=7), 0, [7]),
        (ReturnCode(Errno.ESLURM_NOT_HET_JOB_LEADER), 0, [7]),
        (hetjob_components(Version.V24_11, n2=7), Errno.ESLURMD_CREDENTIAL_REVOKED, []),
        (ReturnCode(Errno.ESLURM_ALREADY_DONE), Errno.ESLURMD_CREDENTIAL_REVOKED, []),
        (ReturnCode(errno.EAGAIN), Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, []),
        (None, Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR, []),
    ],
    ids=["second part", "second part, 26.05", "plain", "named by itself", "elsewhere", "ended", "busy", "away"],
)
def test_controller_decides_which_job_an_early_file_belongs_to(monkeypatch, response, return_code, written_for):
    def call(*_):
        if response is None:
            raise rpc.UnreachableError("no controller answers")
        return SimpleNamespace(body=response)

    orders = []
    monkeypatch.setattr(bcast, "request_file_op", lambda order, *_: orders.append(order) or (0,))
    env = SimpleNamespace(
        authority=SimpleNamespace(trusts_unsigned_launches=True, host=None, check_user_name=lambda user: user),
        settings=SimpleNamespace(node_name="n1", private_dirs={"/tmp": "/local"}),
        controllers=SimpleNamespace(call=call),
    )
    system = SimpleNamespace(
        env=env, call=lambda _, request, _s: {m.ResolveComponent(7, 0): 7, m.GetJobOwner(7): None}[request]
    )
    credential = SbcastCredential(expiration=int(time.time() + 600), job_id=7, nodes="n1")
    block = SimpleNamespace(record=FileBcast(fname="/tmp/sent", cred=credential))
    assert bcast.handle_file_bcast(block, system) == rc_response(return_code)
    assert [order["for_job"] for order in orders] == written_for
