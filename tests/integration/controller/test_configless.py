"""Access control in configless mode: file requests, update notifications and credential restrictions."""

import socket
from collections.abc import Iterator

import pytest

from flurm.app.application import Application
from flurm.net import rpc
from protocol.auth import Signer
from protocol.auth.munge import inspect_credential
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.errno import Errno
from protocol.frame import Frame, FrameReader, decode_frame
from protocol.messages import ConfigRequest
from protocol.versions import Version
from tests.support.controller.in_process import running_controller
from tests.support.faults.daemons import RpcClient, RpcRejectedError

ALICE, SLURM = 5001, 64030
SECRET = "the password is xyzzy"
CONF = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmUser={slurm}
SlurmdUser=root
SlurmctldParameters=enable_configless
Prolog=prolog.sh
NodeName=n1 NodeAddr=127.0.0.1 Port={port}
PartitionName=p Nodes=ALL
"""
TIMEOUT_S = 10


@pytest.fixture
def slurmd() -> Iterator[socket.socket]:
    """Yield a listening socket that stands in for slurmd."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        yield listener


@pytest.fixture
def controller(tmp_path, slurmd) -> Iterator[Application]:
    site = tmp_path / "site"
    site.mkdir()
    (site / "slurm.conf").write_text(CONF.format(slurm=SLURM, port=slurmd.getsockname()[1]))
    (site / "prolog.sh").write_text(f"#!/bin/sh\n# {SECRET}\n")
    with running_controller(tmp_path, slurm_conf=str(site / "slurm.conf"), controller_name="localhost") as application:
        yield application


def client(controller: Application, uid: int, version: int = Version.V25_05) -> RpcClient:
    key = controller.system.env.authority.signer.key
    return RpcClient(("127.0.0.1", controller.config.slurmctld_port), Signer(key, uid, uid), version)


def fetch_config_files(client: RpcClient, flags: int, port: int = 0) -> dict[str, str]:
    response = client.request(MessageType.REQUEST_CONFIG, ConfigRequest(flags=flags, port=port))
    return {file.file_name: file.file_content for file in response.config_files if file.exists}


def receive_frame(listener: socket.socket) -> Frame:
    """Accept a connection and return its first frame."""
    reader = FrameReader()
    connection, _ = listener.accept()
    with connection:
        connection.settimeout(TIMEOUT_S)
        while (data := reader.next_frame()) is None:
            reader.feed(connection.recv(65536))
    return decode_frame(data)


def uid_restriction_of(frame: Frame, controller: Application) -> int:
    """Return the only UID that may decode the frame's credential."""
    assert frame.auth is not None
    return inspect_credential(controller.system.env.authority.signer.key, frame.auth.token).uid_restriction


@pytest.mark.parametrize("flags", [ConfigRequestFlag.SLURMD, ConfigRequestFlag.SLURMD | ConfigRequestFlag.SACKD])
def test_slurmd_files_are_restricted_to_root_and_slurm_user(controller, flags):
    with pytest.raises(RpcRejectedError) as excinfo:
        fetch_config_files(client(controller, ALICE), flags)
    assert excinfo.value.code == Errno.ESLURM_USER_ID_MISSING
    for uid in (0, SLURM):
        assert SECRET in fetch_config_files(client(controller, uid), flags)["prolog.sh"]


def test_clients_and_sackd_get_files_without_a_secret(controller):
    for uid in (0, SLURM, ALICE):
        for flags in (0, ConfigRequestFlag.SACKD):
            config_files = fetch_config_files(client(controller, uid), flags)
            assert "slurm.conf" in config_files and SECRET not in str(config_files)


def test_only_privileged_sackd_is_notified_with_restricted_credential(controller):
    with socket.create_server(("127.0.0.1", 0)) as alice_listener, socket.create_server(("127.0.0.1", 0)) as sackd:
        sackd.settimeout(TIMEOUT_S)
        alice_listener.setblocking(False)
        for uid, listener in ((ALICE, alice_listener), (SLURM, sackd)):
            fetch_config_files(client(controller, uid), ConfigRequestFlag.SACKD, listener.getsockname()[1])
        client(controller, 0).request(MessageType.REQUEST_RECONFIGURE)
        frame = receive_frame(sackd)
        assert (frame.msg_type, uid_restriction_of(frame, controller)) == (MessageType.REQUEST_RECONFIGURE_SACKD, SLURM)
        with pytest.raises(BlockingIOError):  # Alice registered first, so she would have been notified first
            alice_listener.accept()


def test_credentials_sent_to_slurmd_port_are_restricted_to_root(controller, slurmd):
    assert uid_restriction_of(receive_frame(slurmd), controller) == 0


def test_response_credential_is_restricted_to_requester(controller):
    alice = client(controller, ALICE, Version.V22_05)
    response = rpc.call(alice.address, MessageType.REQUEST_PING, None, version=alice.version, signer=alice.signer)
    assert uid_restriction_of(response.frame, controller) == ALICE
