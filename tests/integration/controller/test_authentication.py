"""Stolen, replayed and missing credentials, sent to a controller that the test starts."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flurm.app.application import Application
from flurm.config import ConfigError, load, munge_key_path
from flurm.net import rpc
from protocol.auth import MungeKey, NoneSigner, Signer, seal
from protocol.codec import encode_body
from protocol.constants import AUTH_PLUGIN_MUNGE, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.frame import AuthSection, Frame, encode_frame
from protocol.messages import SubmitResponse
from protocol.versions import Version
from tests.support.controller.in_process import running_controller, write_config
from tests.support.controller.multi_user import ALICE
from tests.support.controller.three_controllers import KEY as SHARED_KEY
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.faults.daemons import RpcClient, make_job_description
from tests.support.waiting import wait_until

KEY = b"a key of this test alone" * 2


@pytest.fixture(scope="module")
def alice(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RpcClient]:
    """Yield an ordinary user's client for a controller with a test-only key."""
    directory: Path = tmp_path_factory.mktemp("controller")
    (directory / "munge.key").write_bytes(KEY)
    (directory / "munge.key").chmod(0o600)
    with running_controller(directory, munge_key=str(directory / "munge.key")) as application:
        address = ("127.0.0.1", application.config.slurmctld_port)
        yield RpcClient(address, Signer(MungeKey(KEY), ALICE, ALICE))


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
@pytest.mark.parametrize("covers", ("nothing", "the number of the message"))
def test_credential_without_body_hash_cannot_submit_job(alice, version, covers):
    msg_type = MessageType.REQUEST_SUBMIT_BATCH_JOB
    payload = b"" if covers == "nothing" else b"\1" + msg_type.to_bytes(2, "little")
    credential = seal(MungeKey(KEY), payload, uid=ALICE, gid=ALICE, now_s=time.time())
    body = encode_body(msg_type, make_job_description("id", user_id=ALICE, group_id=ALICE), version)
    request = encode_frame(Frame(msg_type, version, 0, body, AuthSection(AUTH_PLUGIN_MUNGE, credential)))
    response = rpc.send(alice.address, request)
    assert response.body.return_code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
    assert not alice.jobs()


def test_root_controller_allows_auth_none_only_on_loopback(tmp_path, monkeypatch):
    monkeypatch.setattr("os.getuid", lambda: 0)
    with pytest.raises(ConfigError, match="anyone who can connect could run jobs as root"):
        Application(load(write_config(tmp_path, auth_type="none", slurmctld_host="0.0.0.0"))).start()
    with running_controller(tmp_path, auth_type="none") as application:
        RpcClient(("127.0.0.1", application.config.slurmctld_port), NoneSigner(ALICE, ALICE, "here")).ping()


def test_replayed_submission_creates_no_second_job_after_restart(tmp_path):
    with running_controller(tmp_path) as application:
        path = application.config_path
        key = MungeKey(Path(munge_key_path(application.config)).read_bytes())
        address = ("127.0.0.1", application.config.slurmctld_port)
        recorded = encode_submission(Signer(key, ALICE, ALICE))
        first = rpc.send(address, recorded).body
        replayed = rpc.send(address, recorded).body
        assert replayed.return_code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
    restarted = Application(load(path), path)
    restarted.start()
    try:
        assert rpc.send(address, recorded).body.job_id == first.job_id
        assert list(RpcClient(address, Signer(key, ALICE, ALICE)).jobs()) == [first.job_id]
    finally:
        restarted.stop()


def test_replayed_submission_creates_no_second_job_on_another_controller(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        wait_until(
            lambda: all(
                controller.system.env.published.cluster.partitions for controller in cluster.controllers.values()
            )
        )
        recorded = encode_submission(Signer(MungeKey(SHARED_KEY), ALICE, ALICE))
        responses = [rpc.send((host, cluster.port), recorded).body for host in cluster.hosts.values()]
        assert [each.job_id for each in responses] == [responses[0].job_id] * 3 and isinstance(
            responses[0], SubmitResponse
        )
        assert list(cluster.client("c1").jobs()) == [responses[0].job_id]


def encode_submission(signer: Signer) -> bytes:
    """Return the encoded request that submits a held job."""
    job = make_job_description("id", priority=0, user_id=signer.uid, group_id=signer.gid)
    return make_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, job, Version.V24_11, signer, time.time())
