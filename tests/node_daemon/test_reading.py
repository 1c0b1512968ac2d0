"""Requests that are not what they say."""

import pytest

from actors.node_daemon.reading import record_in
from protocol.codec import pack
from protocol.constants import MessageType
from protocol.errors import DecodeError
from protocol.frame import Frame
from protocol.messages.common import StepId
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.launch import LaunchTasks
from protocol.versions import Version

STEP = StepId(sluid=77, job_id=12)
CREDENTIAL = LaunchCredential(credential=CredentialBody(step_id=STEP, job_partition="debug"), signature="signed")


def launch_of_26_05(made_in: Version, label: Version) -> bytes:
    body = pack(LaunchTasks(step_id=STEP, cred=CREDENTIAL, cred_version=made_in, argv=["true"]), Version.V26_05)
    at = body.index(pack(CREDENTIAL, made_in))
    return body[: at - 2] + label.to_bytes(2, "big") + body[at:]


def read(body: bytes) -> LaunchTasks:
    return record_in(Frame(version=Version.V26_05, msg_type=MessageType.REQUEST_LAUNCH_TASKS, body=body))


@pytest.mark.parametrize("made_in", [Version.V24_11, Version.V26_05])
def test_a_credential_is_read_in_the_release_that_it_was_made_in_whatever_srun_calls_it(made_in):
    record = read(launch_of_26_05(made_in, label=Version.V26_05))
    assert (record.cred_version, record.cred.credential.job_partition, record.argv) == (made_in, "debug", ["true"])


def test_a_launch_that_is_cut_off_stays_unreadable():
    with pytest.raises(DecodeError):
        read(launch_of_26_05(Version.V24_11, label=Version.V26_05)[:-40])
