"""Who may ask a node daemon for what: every request that it serves, asked by those who may not."""

import queue
import secrets
import socket
import time

import pytest

from actors.node_daemon.requests import HOLDERS, SERVED
from actors.node_daemon.rights import Who, refusal
from flurm.net import rpc
from flurm.portable import IS_LINUX
from protocol.auth import MungeKey, Signer
from protocol.codec import body_class
from protocol.constants import MESSAGE_BOUNDS, NO_VAL, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.messages import NetworkCallerid
from protocol.messages.common import StepId
from protocol.messages.launch import PrologLaunch
from protocol.versions import Version
from tests.node_daemon.conftest import USER, Cluster
from tests.node_daemon.controller import BATCH_STEP, PATIENCE_S, Node, launch, whole

JOB = 7
SOMEBODY = 4711
SHOWN_TO_ALL = {MessageType.REQUEST_PING, MessageType.REQUEST_DAEMON_STATUS}
"""They change nothing and tell nothing of what runs but the numbers of jobs, as slurmd does."""
MISSING, NO_JOB = Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_INVALID_JOB_ID
UNSIGNED = Errno.ESLURMD_INVALID_JOB_CREDENTIAL
REFUSED = dict.fromkeys(SHOWN_TO_ALL) | dict.fromkeys(HOLDERS, UNSIGNED)
REFUSED[MessageType.REQUEST_FORWARD_DATA] = NO_JOB
REFUSED |= {MessageType.REQUEST_JOB_ID: NO_JOB, MessageType.REQUEST_NETWORK_CALLERID: 0}  # they name nothing of a job
FOR_A_MANAGER = ("REQUEST_JOB_STEP_CREATE", "REQUEST_HET_JOB_ALLOC_INFO", "REQUEST_JOB_SBCAST_CRED")
REFUSED |= {MessageType[name]: Errno.ESLURM_NOT_SUPPORTED for name in FOR_A_MANAGER}


@pytest.fixture(scope="module")
def cluster():
    """A node daemon that runs job 7 of `USER`."""
    cluster = Cluster()
    cluster.start()
    up = cluster.fifo("up")
    cluster.launch(JOB, "echo ready > up; sleep 600")
    up.read_text()
    yield cluster
    cluster.close()


def about_the_job(msg_type):
    """The request's emptiest form, about job 7 where it is about one."""
    kind = body_class(msg_type)
    if kind is None or kind is StepId:
        return kind and whole(JOB, BATCH_STEP)
    given = {"step_id": whole(JOB, BATCH_STEP), "cred_version": Version.V24_11}
    return kind(**{name: value for name, value in given.items() if name in kind.__struct_fields__})


def answered(cluster, signer, msg_type):
    """The number that a request is answered with; None where it is served."""
    version = max(Version.V24_11, MESSAGE_BOUNDS.get(msg_type, (0, 0))[0])
    body = Node(cluster.node.address, signer, version).ask(msg_type, about_the_job(msg_type)).body
    return getattr(body, "return_code", None)


@pytest.mark.parametrize("msg_type", SERVED, ids=lambda number: MessageType(number).name)
def test_whatever_is_served_is_refused_to_strangers_and_to_other_users_unless_it_only_shows(cluster, msg_type):
    stranger = Signer(MungeKey(secrets.token_bytes(64)), 0, 0)
    assert answered(cluster, stranger, msg_type) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET
    user = Signer(cluster.signer.key, SOMEBODY, SOMEBODY)
    assert answered(cluster, user, msg_type) == REFUSED.get(msg_type, MISSING)


@pytest.mark.skipif(not IS_LINUX, reason="by /proc")
def test_out_of_which_job_a_connection_comes_is_told_to_its_owner_and_root_alone(cluster):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE_S)
        port, loopback = server.getsockname()[1], socket.inet_aton("127.0.0.1") + bytes(12)
        cluster.launch(70, f"exec bash -c 'read < /dev/tcp/127.0.0.1/{port}'")
        connection, (_, its_port) = server.accept()

    def job_told(uid):
        node = Node(cluster.node.address, Signer(cluster.signer.key, uid, uid))
        asked = NetworkCallerid(loopback, loopback, its_port, port, socket.AF_INET)
        return node.ask(MessageType.REQUEST_NETWORK_CALLERID, asked).body.job_id

    with connection:
        assert [job_told(uid) for uid in (0, USER.pw_uid, SOMEBODY)] == [70, 70, NO_VAL]
    cluster.ended(70)


@pytest.mark.parametrize("msg_type", [MessageType.REQUEST_JOB_STEP_STAT, MessageType.REQUEST_JOB_STEP_PIDS])
def test_what_a_step_does_is_told_to_its_owner_and_root_alone(cluster, msg_type):
    owner = Node(cluster.node.address, Signer(cluster.signer.key, USER.pw_uid, USER.pw_gid))
    root = Node(cluster.node.address, Signer(cluster.signer.key, 0, 0))
    for who in (owner, root):
        body = who.ask(msg_type, whole(JOB, BATCH_STEP)).body
        assert getattr(body, "step_pids", body).pid
    other = Node(cluster.node.address, Signer(cluster.signer.key, SOMEBODY, SOMEBODY))
    assert other.code(msg_type, whole(JOB, BATCH_STEP)) == MISSING
    assert other.code(msg_type, whole(99, BATCH_STEP)) == NO_JOB


def test_the_credential_of_another_job_starts_no_prolog(cluster):
    other = launch(8, "true", "/", USER.pw_uid, USER.pw_gid).cred
    request = PrologLaunch(job_id=9, nodes="n1", slurm_cred=other)
    assert cluster.node.code(MessageType.REQUEST_LAUNCH_PROLOG, request) == Errno.ESLURMD_INVALID_JOB_CREDENTIAL


def test_a_user_in_an_unknown_version_does_not_have_the_node_register(cluster):
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    ask_in_an_old_version(cluster, SOMEBODY)
    with pytest.raises(queue.Empty):
        cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, patience_s=0.3)
    ask_in_an_old_version(cluster, 0)
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)


def ask_in_an_old_version(cluster, uid):
    """The header before 22.05 has two more bytes behind the flags."""
    signer = Signer(cluster.signer.key, uid, uid)
    request = make_request(MessageType.REQUEST_PING, None, Version.V22_05, signer, time.time())
    data = b"\x25\0" + request[6:8] + b"\0\0" + request[8:]
    with pytest.raises(rpc.NoAnswer):
        rpc.send(cluster.node.address, len(data).to_bytes(4, "big") + data)


@pytest.mark.parametrize(
    ("who", "uid", "owner", "expected"),
    [
        (Who.CONTROLLER, 0, None, None), (Who.CONTROLLER, 5, 5, MISSING), (Who.ANYBODY, 5, None, None),
        (Who.OWNER, 0, None, None), (Who.OWNER, 5, 5, None), (Who.OWNER, 5, 6, MISSING), (Who.OWNER, 5, None, NO_JOB),
        (Who.HOLDER, 5, 5, None), (Who.HOLDER, 5, 6, MISSING), (Who.HOLDER, 5, None, UNSIGNED),
    ],
)  # fmt: skip
def test_the_rights_are_those_that_slurmd_was_seen_to_grant(who, uid, owner, expected):
    assert refusal(who, uid, {0, 64030}, lambda: owner) == expected
