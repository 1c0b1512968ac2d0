"""Tests of authorization: every request that flurmd serves is sent by an unauthorized user."""

import queue
import secrets
import socket
import time

import pytest

from flurm.net import rpc
from flurm.node.daemon.authorization import RpcAccess, authorization_error
from flurm.node.daemon.requests import CREDENTIAL_UID_GETTERS, ROUTES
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
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import BATCH_STEP, TIMEOUT_S, NodeClient, launch_request, make_step_id

JOB = 7
OTHER_UID = 4711
PUBLIC_REQUESTS = {MessageType.REQUEST_PING, MessageType.REQUEST_DAEMON_STATUS}
"""Read-only requests that reveal nothing about jobs except their ids. slurmd also allows them."""
USER_ID_MISSING, NO_JOB = Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_INVALID_JOB_ID
UNSIGNED = Errno.ESLURMD_INVALID_JOB_CREDENTIAL
EXPECTED_RC = dict.fromkeys(PUBLIC_REQUESTS) | dict.fromkeys(CREDENTIAL_UID_GETTERS, UNSIGNED)
EXPECTED_RC[MessageType.REQUEST_FORWARD_DATA] = NO_JOB
EXPECTED_RC |= {MessageType.REQUEST_JOB_ID: NO_JOB, MessageType.REQUEST_NETWORK_CALLERID: 0}  # These name no job.
STEPMGR_REQUESTS = ("REQUEST_JOB_STEP_CREATE", "REQUEST_HET_JOB_ALLOC_INFO", "REQUEST_JOB_SBCAST_CRED")
EXPECTED_RC |= {MessageType[name]: Errno.ESLURM_NOT_SUPPORTED for name in STEPMGR_REQUESTS}


@pytest.fixture(scope="module")
def cluster():
    """Yield a node daemon that runs job 7 of `USER`."""
    cluster = FlurmdCluster()
    cluster.start()
    ready = cluster.fifo("up")
    cluster.launch(JOB, "echo ready > up; sleep 600")
    ready.read_text()
    yield cluster
    cluster.close()


def minimal_request(msg_type):
    """Return the simplest body of a request type, referring to job 7 if it refers to a job."""
    cls = body_class(msg_type)
    if cls is None or cls is StepId:
        return cls and make_step_id(JOB, BATCH_STEP)
    fields = {"step_id": make_step_id(JOB, BATCH_STEP), "cred_version": Version.V24_11}
    return cls(**{name: value for name, value in fields.items() if name in cls.__struct_fields__})


def return_code_for(cluster, signer, msg_type):
    """Send a minimal request and return the response's return code, or None if it has none."""
    version = max(Version.V24_11, MESSAGE_BOUNDS.get(msg_type, (0, 0))[0])
    body = NodeClient(cluster.node.address, signer, version).call(msg_type, minimal_request(msg_type)).body
    return getattr(body, "return_code", None)


@pytest.mark.parametrize("msg_type", ROUTES, ids=lambda number: MessageType(number).name)
def test_non_public_requests_are_rejected_for_wrong_key_and_other_users(cluster, msg_type):
    wrong_key = Signer(MungeKey(secrets.token_bytes(64)), 0, 0)
    assert return_code_for(cluster, wrong_key, msg_type) == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET
    user = Signer(cluster.signer.key, OTHER_UID, OTHER_UID)
    assert return_code_for(cluster, user, msg_type) == EXPECTED_RC.get(msg_type, USER_ID_MISSING)


@pytest.mark.skipif(not IS_LINUX, reason="by /proc")
def test_network_callerid_reveals_job_only_to_owner_and_root(cluster):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT_S)
        port, loopback = server.getsockname()[1], socket.inet_aton("127.0.0.1") + bytes(12)
        cluster.launch(70, f"exec bash -c 'read < /dev/tcp/127.0.0.1/{port}'")
        connection, (_, client_port) = server.accept()

    def query_job_id(uid):
        node = NodeClient(cluster.node.address, Signer(cluster.signer.key, uid, uid))
        request = NetworkCallerid(loopback, loopback, client_port, port, socket.AF_INET)
        return node.call(MessageType.REQUEST_NETWORK_CALLERID, request).body.job_id

    with connection:
        assert [query_job_id(uid) for uid in (0, USER.pw_uid, OTHER_UID)] == [70, 70, NO_VAL]
    cluster.wait_for_completion(70)


@pytest.mark.parametrize("msg_type", [MessageType.REQUEST_JOB_STEP_STAT, MessageType.REQUEST_JOB_STEP_PIDS])
def test_step_stats_are_visible_only_to_owner_and_root(cluster, msg_type):
    owner = NodeClient(cluster.node.address, Signer(cluster.signer.key, USER.pw_uid, USER.pw_gid))
    root = NodeClient(cluster.node.address, Signer(cluster.signer.key, 0, 0))
    for client in (owner, root):
        body = client.call(msg_type, make_step_id(JOB, BATCH_STEP)).body
        assert getattr(body, "step_pids", body).pid
    other = NodeClient(cluster.node.address, Signer(cluster.signer.key, OTHER_UID, OTHER_UID))
    assert other.call_rc(msg_type, make_step_id(JOB, BATCH_STEP)) == USER_ID_MISSING
    assert other.call_rc(msg_type, make_step_id(99, BATCH_STEP)) == NO_JOB


def test_the_credential_of_another_job_starts_no_prolog(cluster):
    other = launch_request(8, "true", "/", USER.pw_uid, USER.pw_gid).cred
    request = PrologLaunch(job_id=9, nodes="n1", slurm_cred=other)
    assert cluster.node.call_rc(MessageType.REQUEST_LAUNCH_PROLOG, request) == Errno.ESLURMD_INVALID_JOB_CREDENTIAL


def test_user_request_in_unknown_version_does_not_trigger_registration(cluster):
    cluster.controller.drain(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    ping_in_old_version(cluster, OTHER_UID)
    with pytest.raises(queue.Empty):
        cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, timeout_s=0.3)
    ping_in_old_version(cluster, 0)
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)


def ping_in_old_version(cluster, uid):
    """Send a ping with a pre-22.05 header, which has two more bytes after the flags."""
    signer = Signer(cluster.signer.key, uid, uid)
    request = make_request(MessageType.REQUEST_PING, None, Version.V22_05, signer, time.time())
    data = b"\x25\0" + request[6:8] + b"\0\0" + request[8:]
    with pytest.raises(rpc.NoResponseError):
        rpc.send(cluster.node.address, len(data).to_bytes(4, "big") + data)


@pytest.mark.parametrize(
    ("access_rule", "uid", "owner", "expected"),
    [
        (RpcAccess.CONTROLLER, 0, None, None),
        (RpcAccess.CONTROLLER, 5, 5, USER_ID_MISSING),
        (RpcAccess.ANYBODY, 5, None, None),
        (RpcAccess.OWNER, 0, None, None),
        (RpcAccess.OWNER, 5, 5, None),
        (RpcAccess.OWNER, 5, 6, USER_ID_MISSING),
        (RpcAccess.OWNER, 5, None, NO_JOB),
        (RpcAccess.CREDENTIAL_HOLDER, 5, 5, None),
        (RpcAccess.CREDENTIAL_HOLDER, 5, 6, USER_ID_MISSING),
        (RpcAccess.CREDENTIAL_HOLDER, 5, None, UNSIGNED),
    ],
)
def test_access_rules_match_observed_slurmd_behaviour(access_rule, uid, owner, expected):
    assert authorization_error(access_rule, uid, {0, 64030}, lambda: owner) == expected
