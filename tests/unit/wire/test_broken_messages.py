"""`flurm wire check` and `decode` must handle any recording without crashing."""

import json
from random import Random

import pytest

from protocol.describe import format_tree, to_json
from protocol.describe_frame import describe_failure, describe_message, hexdump
from protocol.recorded_messages import (
    CODECS_BY_KIND,
    MalformedMessageError,
    UnsupportedMessageError,
    check_round_trip,
    decode_recorded,
)
from tests.support.protocol.wire_data import RECORDED_VERSIONS, WIRE_DATA_DIR, recorded_frames
from tests.support.wire.recordings import with_length_prefix

KEY = (WIRE_DATA_DIR / "munge.key").read_bytes()
EXTREME_COUNTS = (b"\xff\xff\xff\xfe", b"\xff\xff\xff\xff", b"\0\0\0\0", b"\x7f\xff\xff\xff")


def corrupt(random: Random, data: bytes) -> bytes:
    """Return `data` with a few random changes: altered bytes, deletions, extreme counts or truncation."""
    out = bytearray(data)
    for _ in range(random.choice((1, 1, 2, 5))):
        offset = random.randrange(len(out) + 1)
        match random.randrange(4):
            case 0:
                out[offset : offset + 1] = bytes((random.randrange(256),))
            case 1:
                del out[offset : offset + random.randrange(8)]
            case 2:
                out[offset : offset + 4] = random.choice(EXTREME_COUNTS)
            case 3:
                del out[max(offset, len(out) // 2) :]
    return bytes(out)


def render_message(kind: str, data: bytes, version: int | None) -> str:
    try:
        nodes = describe_message(decode_recorded(kind, data, version), KEY)
    except MalformedMessageError as fault:
        nodes = describe_failure(fault, KEY)
        assert list(hexdump(data, fault.offset or 0))
    except UnsupportedMessageError as error:
        return str(error)
    json.dumps([to_json(node) for node in nodes])
    return "\n".join(line for node in nodes for line in format_tree(node))


@pytest.mark.parametrize("kind", CODECS_BY_KIND)
def test_corrupted_messages_can_be_checked_and_printed(kind):
    random = Random(f"broken {kind}")
    frames = [frame for version in RECORDED_VERSIONS for frame in recorded_frames(version) if len(frame) < 2000]
    verdicts = set()
    for _ in range(250):
        data = corrupt(random, with_length_prefix(random.choice(frames)))
        version = random.choice((None, 0x2A00, 0x2600, 77))
        verdicts.add(check_round_trip(kind, data, version).verdict)
        render_message(kind, data, version).encode()
    assert verdicts - {"exact"}


@pytest.mark.parametrize("kind", CODECS_BY_KIND)
@pytest.mark.parametrize("data", [b"", b"\0", b"\0\0\0\0", b"\0\0\0\2\x2a\0", bytes(64)])
def test_nearly_empty_input_is_never_reported_as_exact(kind, data):
    assert check_round_trip(kind, data, 0x2A00).verdict != "exact" or (kind == "io" and len(data) == 10)
