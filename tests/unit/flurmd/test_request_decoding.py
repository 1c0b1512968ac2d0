"""Tests of decoding launch requests whose credential is labelled with the wrong version."""

import pytest

from flurm.node.daemon.decode import decode_request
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


def encode_26_05_launch(encoded_version: Version, label: Version) -> bytes:
    """Encode a launch whose credential has the format of `encoded_version` but claims to be `label`."""
    body = pack(LaunchTasks(step_id=STEP, cred=CREDENTIAL, cred_version=encoded_version, argv=["true"]), Version.V26_05)
    offset = body.index(pack(CREDENTIAL, encoded_version))
    return body[: offset - 2] + label.to_bytes(2, "big") + body[offset:]


def decode_launch(body: bytes) -> LaunchTasks:
    return decode_request(Frame(version=Version.V26_05, msg_type=MessageType.REQUEST_LAUNCH_TASKS, body=body))


@pytest.mark.parametrize("encoded_version", [Version.V24_11, Version.V26_05])
def test_credential_is_decoded_in_its_actual_version_despite_label(encoded_version):
    record = decode_launch(encode_26_05_launch(encoded_version, label=Version.V26_05))
    assert (record.cred_version, record.cred.credential.job_partition, record.argv) == (
        encoded_version,
        "debug",
        ["true"],
    )


def test_truncated_launch_raises_decode_error():
    with pytest.raises(DecodeError):
        decode_launch(encode_26_05_launch(Version.V24_11, label=Version.V26_05)[:-40])
