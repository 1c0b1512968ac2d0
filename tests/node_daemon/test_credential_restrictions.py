"""A user must not be able to replay to a daemon what another daemon has signed for that user."""

import os
import time

import pytest

from actors.net import agent
from actors.node_daemon.requests import SERVED
from flurm.bridge.requests import TABLE
from flurm.client.credentials import sender_of
from flurm.config import Config, authority_of
from flurm.core.effects import News
from flurm.core.records.cluster import Cluster
from flurm.core.records.steps import Srun
from flurm.net import rpc
from protocol.auth import ANY, Identity, RestrictedCredential, body_digest, sack, seal
from protocol.constants import AUTH_PLUGIN_MUNGE, HASH_K12, MessageType
from protocol.errno import Errno
from protocol.exchange import is_signed_reply
from protocol.frame import AuthSection, Frame
from protocol.job_output import OutputPiece
from protocol.messages import ForwardData, ReturnCode
from protocol.versions import NEWEST, Version
from tests.surroundings import surroundings

ROOT, SLURM_USER, SLURMD_USER, OTHER = 0, 64030, 64031, os.getuid() + 4242
PING = MessageType.REQUEST_PING
both_plugins = pytest.mark.parametrize("auth_type", ["munge", "slurm"])


def root_daemon(tmp_path, auth_type, slurm_user=str(SLURM_USER), **role):
    key = tmp_path / "key"
    key.write_bytes(b"k" * 64)
    key.chmod(0o600)
    config = Config(
        auth_type=auth_type, munge_key=str(key), slurm_key=str(key), slurm_user=slurm_user,
        slurmd_user=str(SLURMD_USER), state_dir=str(tmp_path),
    )  # fmt: skip
    return authority_of(config, user_ids=lambda name: None, ids=(ROOT, ROOT), **role)


def ping(daemon, restrict_uid):
    return Frame(PING, auth=daemon.signer.auth_section(PING, b"", time.time(), restrict_uid))


@both_plugins
@pytest.mark.parametrize("role", [{}, {"serves_users": True}, {"is_a_node": True}], ids=["dbd", "controller", "node"])
def test_root_daemon_refuses_a_credential_for_another_uid(tmp_path, auth_type, role):
    daemon = root_daemon(tmp_path, auth_type, **role)
    with pytest.raises(RestrictedCredential):
        daemon.identify(ping(daemon, OTHER), time.time())


@both_plugins
@pytest.mark.parametrize("uid", [ANY, ROOT, SLURM_USER, SLURMD_USER])
def test_root_node_daemon_accepts_credentials_for_the_daemon_accounts(tmp_path, auth_type, uid):
    daemon = root_daemon(tmp_path, auth_type, is_a_node=True)
    assert daemon.identify(ping(daemon, uid), time.time()).uid == ROOT


def test_unknown_slurm_user_adds_no_reader(tmp_path):
    assert root_daemon(tmp_path, "munge", slurm_user="no-such-user").reader_uids == {ROOT}


def test_daemon_refuses_a_credential_for_another_group(tmp_path):
    daemon, payload = root_daemon(tmp_path, "munge"), bytes([HASH_K12]) + body_digest(PING, b"")
    token = seal(daemon.signer.key, payload, uid=ROOT, gid=ROOT, now_s=1000, gid_restriction=OTHER)
    with pytest.raises(RestrictedCredential):
        daemon.identify(Frame(PING, auth=AuthSection(AUTH_PLUGIN_MUNGE, token)), 1000)


@both_plugins
def test_client_with_the_key_refuses_a_credential_for_another_uid(tmp_path, auth_type):
    daemon = root_daemon(tmp_path, auth_type)
    with pytest.raises(RestrictedCredential):
        sender_of(ping(daemon, OTHER), daemon.signer, "")


@pytest.mark.parametrize(("uid", "is_valid"), [(OTHER, True), (OTHER + 1, False), (ROOT, False)])
def test_sack_socket_verifies_a_token_only_for_its_reader(tmp_path, uid, is_valid):
    daemon = root_daemon(tmp_path, "slurm")
    request = sack.verify(ping(daemon, OTHER).auth.token, NEWEST)
    assert (sack.answer(request, daemon.signer, Identity(uid, uid), time.time()) == sack.GENUINE) == is_valid


def test_running_flurmd_refuses_a_request_for_another_uid(cluster):
    answer = rpc.call(cluster.node.address, PING, None, version=NEWEST, signer=cluster.node.signer, restrict_uid=OTHER)
    assert answer.body == ReturnCode(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)


def test_flurmd_does_not_sign_job_output(cluster):
    cluster.launch(7, "echo chosen by the user")
    cluster.ended(7)
    request = ForwardData(OutputPiece(7, "stdout", 0).address)
    answer = cluster.node.ask(MessageType.REQUEST_FORWARD_DATA, request, Version.V22_05)
    assert (answer.body.data, answer.frame.auth) == (b"chosen by the user\n", None)


@pytest.mark.parametrize("version", Version)
def test_no_reply_is_signed_under_a_type_that_a_daemon_serves(version):
    assert not [each for each in (*SERVED, *TABLE) if is_signed_reply(each, version)]


def test_end_time_reply_is_signed_for_clients_of_22_05():
    assert is_signed_reply(MessageType.SRUN_TIMEOUT, Version.V22_05)


def test_message_for_a_purged_job_is_not_signed_for_every_reader(tmp_path):
    calls, results = [], []
    env = surroundings(
        config=Config(), authority=root_daemon(tmp_path, "munge"), call_node=lambda *_, **how: calls.append(how)
    )
    task = agent.Task(
        agent.Kind.CALL_SRUN,
        "",
        7,
        text="chosen by the user",
        srun=Srun(address="127.0.0.1", port=1),
        news=News.MESSAGE,
    )
    agent.carry_out(task, 1, Cluster(), env, results.append)
    assert (calls, [each.done for each in results]) == ([], [True])
