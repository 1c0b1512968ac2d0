"""Who is believed: credentials that must not get anybody anywhere, sent to a controller of the test's own."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from flurm.application import Application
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
from tests.application.controllers import running, until, write_config
from tests.application.three import KEY as SHARED_KEY
from tests.application.three import Three
from tests.faults.daemons import Client, description

ALICE = 1001
KEY = b"a key of this test alone" * 2


@pytest.fixture(scope="module")
def alice(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """A user of a controller that runs with a key of its own."""
    place: Path = tmp_path_factory.mktemp("controller")
    (place / "munge.key").write_bytes(KEY)
    (place / "munge.key").chmod(0o600)
    with running(place, munge_key=str(place / "munge.key")) as application:
        address = ("127.0.0.1", application.config.slurmctld_port)
        yield Client(address, Signer(MungeKey(KEY), ALICE, ALICE))


@pytest.mark.parametrize("version", (Version.V22_05, Version.V24_11, Version.V26_05))
@pytest.mark.parametrize("covers", ("nothing", "the number of the message"))
def test_a_credential_that_covers_no_body_starts_no_job(alice, version, covers):
    number = MessageType.REQUEST_SUBMIT_BATCH_JOB
    payload = b"" if covers == "nothing" else b"\1" + number.to_bytes(2, "little")
    lifted = seal(MungeKey(KEY), payload, uid=ALICE, gid=ALICE, now_s=time.time())
    body = encode_body(number, description("id", user_id=ALICE, group_id=ALICE), version)
    request = encode_frame(Frame(number, version, 0, body, AuthSection(AUTH_PLUGIN_MUNGE, lifted)))
    answer = rpc.send(alice.address, request)
    assert answer.body.return_code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
    assert not alice.jobs()


def test_a_controller_that_is_root_believes_everybody_on_the_loopback_alone(tmp_path, monkeypatch):
    monkeypatch.setattr("os.getuid", lambda: 0)
    with pytest.raises(ConfigError, match="anyone who can connect could run jobs as root"):
        Application(load(write_config(tmp_path, auth_type="none", slurmctld_host="0.0.0.0"))).start()
    with running(tmp_path, auth_type="none") as application:
        Client(("127.0.0.1", application.config.slurmctld_port), NoneSigner(ALICE, ALICE, "here")).ping()


def test_a_recorded_submission_becomes_no_second_job_when_the_controller_was_restarted(tmp_path):
    with running(tmp_path) as application:
        path = application.config_path
        key = MungeKey(Path(munge_key_path(application.config)).read_bytes())
        address = ("127.0.0.1", application.config.slurmctld_port)
        recorded = submission(Signer(key, ALICE, ALICE))
        first = rpc.send(address, recorded).body
        again = rpc.send(address, recorded).body
        assert again.return_code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR
    restarted = Application(load(path), path)
    restarted.start()
    try:
        assert rpc.send(address, recorded).body == first
        assert list(Client(address, Signer(key, ALICE, ALICE)).jobs()) == [first.job_id]
    finally:
        restarted.stop()


def test_a_recorded_submission_becomes_no_second_job_on_another_controller(tmp_path):
    with Three(tmp_path) as cluster:
        until(lambda: all(each.system.env.published.cluster.partitions for each in cluster.controllers.values()))
        recorded = submission(Signer(MungeKey(SHARED_KEY), ALICE, ALICE))
        answers = [rpc.send((host, cluster.port), recorded).body for host in cluster.hosts.values()]
        assert answers == [answers[0]] * 3 and isinstance(answers[0], SubmitResponse)
        assert list(cluster.client("c1").jobs()) == [answers[0].job_id]


def submission(signer: Signer) -> bytes:
    """The bytes of a request to submit a job that waits."""
    job = description("id", priority=0, user_id=signer.uid, group_id=signer.gid)
    return make_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, job, Version.V24_11, signer, time.time())
