"""Tests that a user cannot replay to one daemon a credential that another daemon signed for that user."""

import os
import time

import pytest

from flurm.bridge.requests import TABLE
from flurm.client.credentials import authenticate_sender
from flurm.config import Config, create_authenticator
from flurm.controller.agent import node_rpcs
from flurm.core.effects import SrunEvent
from flurm.core.records.cluster import Cluster
from flurm.core.records.steps import Srun
from flurm.net import rpc
from flurm.node.daemon.requests import ROUTES
from protocol.auth import ANY, Identity, RestrictedCredential, body_digest, sack, seal
from protocol.constants import AUTH_PLUGIN_MUNGE, HASH_K12, MessageType
from protocol.errno import Errno
from protocol.exchange import is_signed_reply
from protocol.extensions import encode_request
from protocol.frame import AuthSection, Frame
from protocol.job_output import JobOutputRequest
from protocol.messages import ReturnCode
from protocol.versions import NEWEST, Version
from tests.support.controller_environment import make_controller_env

ROOT, SLURM_USER, SLURMD_USER, OTHER_UID = 0, 64030, 64031, os.getuid() + 4242
PING = MessageType.REQUEST_PING
both_plugins = pytest.mark.parametrize("auth_type", ["munge", "slurm"])


def root_authority(tmp_path, auth_type, slurm_user=str(SLURM_USER), **role):
    """Return the authentication state of a daemon that runs as root in the given role."""
    key = tmp_path / "key"
    key.write_bytes(b"k" * 64)
    key.chmod(0o600)
    config = Config(
        auth_type=auth_type, munge_key=str(key), slurm_key=str(key), slurm_user=slurm_user,
        slurmd_user=str(SLURMD_USER), state_dir=str(tmp_path),
    )  # fmt: skip
    return create_authenticator(config, user_ids=lambda name: None, ids=(ROOT, ROOT), **role)


def signed_ping(daemon, restrict_uid):
    """Return a ping frame whose credential only `restrict_uid` may decode."""
    return Frame(PING, auth=daemon.signer.auth_section(PING, b"", time.time(), restrict_uid))


@both_plugins
@pytest.mark.parametrize("role", [{}, {"serves_users": True}, {"is_node": True}], ids=["dbd", "controller", "node"])
def test_root_daemon_refuses_a_credential_for_another_uid(tmp_path, auth_type, role):
    daemon = root_authority(tmp_path, auth_type, **role)
    with pytest.raises(RestrictedCredential):
        daemon.identify(signed_ping(daemon, OTHER_UID), time.time())


@both_plugins
@pytest.mark.parametrize("uid", [ANY, ROOT, SLURM_USER, SLURMD_USER])
def test_root_node_daemon_accepts_credentials_for_the_daemon_accounts(tmp_path, auth_type, uid):
    daemon = root_authority(tmp_path, auth_type, is_node=True)
    assert daemon.identify(signed_ping(daemon, uid), time.time()).uid == ROOT


def test_unknown_slurm_user_adds_no_reader(tmp_path):
    assert root_authority(tmp_path, "munge", slurm_user="no-such-user").reader_uids == {ROOT}


def test_daemon_refuses_a_credential_for_another_group(tmp_path):
    daemon, payload = root_authority(tmp_path, "munge"), bytes([HASH_K12]) + body_digest(PING, b"")
    token = seal(daemon.signer.key, payload, uid=ROOT, gid=ROOT, now_s=1000, gid_restriction=OTHER_UID)
    with pytest.raises(RestrictedCredential):
        daemon.identify(Frame(PING, auth=AuthSection(AUTH_PLUGIN_MUNGE, token)), 1000)


@both_plugins
def test_client_with_the_key_refuses_a_credential_for_another_uid(tmp_path, auth_type):
    daemon = root_authority(tmp_path, auth_type)
    with pytest.raises(RestrictedCredential):
        authenticate_sender(signed_ping(daemon, OTHER_UID), daemon.signer, "")


@pytest.mark.parametrize(("uid", "is_valid"), [(OTHER_UID, True), (OTHER_UID + 1, False), (ROOT, False)])
def test_sack_socket_verifies_a_token_only_for_its_reader(tmp_path, uid, is_valid):
    daemon = root_authority(tmp_path, "slurm")
    request = sack.encode_verify_request(signed_ping(daemon, OTHER_UID).auth.token, NEWEST)
    assert (sack.handle_request(request, daemon.signer, Identity(uid, uid), time.time()) == sack.VERIFY_OK) == is_valid


def test_running_flurmd_refuses_a_request_for_another_uid(cluster):
    response = rpc.call(
        cluster.node.address, PING, None, version=NEWEST, signer=cluster.node.signer, restrict_uid=OTHER_UID
    )
    assert response.body == ReturnCode(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)


def test_flurmd_does_not_sign_job_output(cluster):
    cluster.launch(7, "echo chosen by the user")
    cluster.wait_for_completion(7)
    request = encode_request(JobOutputRequest(7, "stdout", 0))
    response = cluster.node.call(MessageType.REQUEST_FORWARD_DATA, request, Version.V22_05)
    assert (response.body.data, response.frame.auth) == (b"chosen by the user\n", None)


@pytest.mark.parametrize("version", Version)
def test_no_reply_is_signed_under_a_type_that_a_daemon_serves(version):
    assert not [msg_type for msg_type in (*ROUTES, *TABLE) if is_signed_reply(msg_type, version)]


def test_end_time_reply_is_signed_for_clients_of_22_05():
    assert is_signed_reply(MessageType.SRUN_TIMEOUT, Version.V22_05)


def test_message_for_a_purged_job_is_not_signed_for_every_reader(tmp_path):
    calls, results = [], []
    env = make_controller_env(
        config=Config(),
        authority=root_authority(tmp_path, "munge"),
        call_node=lambda *_, **options: calls.append(options),
    )
    task = node_rpcs.AgentTask(
        node_rpcs.TaskKind.NOTIFY_SRUN,
        "",
        7,
        text="chosen by the user",
        srun=Srun(address="127.0.0.1", port=1),
        notification=SrunEvent.MESSAGE,
    )
    node_rpcs.run_task(task, 1, Cluster(), env, results.append)
    assert (calls, [result.done for result in results]) == ([], [True])
