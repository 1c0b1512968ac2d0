"""libslurm must decode every body that `protocol` encodes, to the last byte, in all eight versions.

`data/wire/library.json` lists the messages that its decoder accepts: "library" with random records, "library-minimal"
with default values. The library rejects implausible values, so records are drawn until enough are accepted. The layouts
disagree if an accepted body is not fully consumed, or if no record of a type is accepted.
"""

import json
from pathlib import Path

import pytest

from protocol import versions
from protocol.codec import decode_body, encode_body
from protocol.constants import MESSAGE_BOUNDS, DbdMessageType, MessageType
from protocol.errors import DecodeError
from protocol.schema import BODIES
from protocol.versions import Version
from tests.support.protocol.libslurm import SlurmLibrary, library_release_for, unavailable_reason
from tests.support.protocol.valid_records import ValidRecordBuilder
from tests.thorough import THOROUGH

ACCEPTED_MESSAGES = json.loads((Path(__file__).parents[2] / "data/wire/library.json").read_text())
MESSAGE_TYPES = {msg_type.name: int(msg_type) for enum in (DbdMessageType, MessageType) for msg_type in enum}
SAMPLES_PER_TYPE = 15 if THOROUGH else 1
MAX_ATTEMPTS = 20 + 2 * SAMPLES_PER_TYPE


def accepted_messages(kind: str, version: Version) -> list[tuple[str, int]]:
    """Return (name, type) of the messages with a body that the library accepts in `version`."""
    entries = []
    for name, releases in ACCEPTED_MESSAGES[kind].items():
        msg_type = MESSAGE_TYPES[name]
        first, last = MESSAGE_BOUNDS.get(msg_type, (Version.V22_05, Version.V26_05))
        if versions.name(version) in releases.split() and first <= version <= last and BODIES.get(msg_type):
            entries.append((name, msg_type))
    return entries


@pytest.fixture(params=Version, ids=versions.name)
def version(request):
    if reason := unavailable_reason(library_release_for(request.param)):
        pytest.skip(reason)
    return request.param


def test_libslurm_fully_decodes_random_records(version):
    partly_consumed, rejected, total_accepted = [], set(), 0
    with SlurmLibrary(library_release_for(version)) as library:
        for name, msg_type in accepted_messages("library", version):
            accepted = 0
            for seed in range(MAX_ATTEMPTS):
                body = encode_body(msg_type, ValidRecordBuilder(seed, version).body(msg_type), version)
                outcome = library.unpack(msg_type, body, version)
                if outcome.code == 0 and not outcome.crash:
                    accepted += 1
                    if outcome.consumed != len(body):
                        partly_consumed.append((name, seed, outcome.consumed, len(body)))
                if accepted == SAMPLES_PER_TYPE:
                    break
            total_accepted += accepted
            if not accepted:
                rejected.add(name)
    assert not partly_consumed
    assert not rejected
    assert total_accepted > 220 * SAMPLES_PER_TYPE


def test_bodies_encoded_by_libslurm_can_be_decoded(version):
    """The library may fill in derived values when it encodes a message, but the layout must be the same.

    It encodes about a dozen responses from the controller's tables instead of the decoded message; for those, its
    process exits.
    """
    failures, identical = {}, 0
    with SlurmLibrary(library_release_for(version)) as library:
        for name, msg_type in accepted_messages("library", version):
            if msg_type in set(DbdMessageType):
                continue
            body = encode_body(msg_type, ValidRecordBuilder(1, version).body(msg_type), version)
            outcome = library.unpack(msg_type, body, version, repack=True)
            if outcome.repacked:
                try:
                    decode_body(msg_type, outcome.repacked, version)
                except DecodeError as error:
                    failures[name] = str(error)
                identical += outcome.repacked == body
    assert not failures
    assert identical > 100


def test_libslurm_decodes_minimal_records(version):
    rejected = {}
    with SlurmLibrary(library_release_for(version)) as library:
        for name, msg_type in accepted_messages("library-minimal", version):
            record = ValidRecordBuilder(0, version).minimal_record(BODIES[msg_type], version)
            body = encode_body(msg_type, record, version)
            outcome = library.unpack(msg_type, body, version)
            if (outcome.code, outcome.consumed) != (0, len(body)):
                rejected[name] = (outcome, len(body))
    assert not rejected


def test_harness_detects_truncated_and_overlong_bodies():
    """A truncated body must be rejected, and trailing bytes must not count as consumed."""
    if reason := unavailable_reason("22.05"):
        pytest.skip(reason)
    msg_type, version = MessageType.RESPONSE_SUBMIT_BATCH_JOB, Version.V22_05
    body = encode_body(msg_type, BODIES[msg_type](), version)
    with SlurmLibrary("22.05") as library:
        assert library.unpack(msg_type, body, version) == (0, len(body), "", b"")
        assert library.unpack(msg_type, body[:-1], version).code != 0
        assert library.unpack(msg_type, body + b"\0", version).consumed == len(body)


def test_every_listed_message_type_is_defined():
    assert set(ACCEPTED_MESSAGES["library"]) | set(ACCEPTED_MESSAGES["library-minimal"]) <= MESSAGE_TYPES.keys()
