"""Batch launch requests recorded from Slurm 22.05."""

import base64
import json
from pathlib import Path

from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.messages.launch import BatchLaunch
from protocol.versions import Version

RECORDED_LAUNCHES = json.loads((Path(__file__).parents[2] / "data/node/batch_launches.json").read_text())["cases"]


def decode_launch(case: dict) -> BatchLaunch:
    """Decode the batch launch request of a recorded case."""
    body = base64.b64decode(case["body"])
    message = decode_body(MessageType.REQUEST_BATCH_JOB_LAUNCH, body, Version.V22_05)
    assert isinstance(message, BatchLaunch)
    return message
