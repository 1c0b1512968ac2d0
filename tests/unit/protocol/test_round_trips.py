"""Any record of any message must round-trip, as values and as bytes, in every protocol version."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from protocol import versions
from protocol.codec import decode_body, encode_body, message_name
from protocol.constants import MESSAGE_BOUNDS
from protocol.schema import BODIES
from protocol.versions import Version
from tests.support.protocol.strategies import records
from tests.support.protocol.wire_data import message_types_with_body
from tests.thorough import THOROUGH

ALL_VERSIONS = tuple(Version)
EXAMPLES = 5 if THOROUGH else 3
"""Examples per version. Most layouts are shared by several versions, and outside CI each run draws new examples."""


def select_cases() -> list[tuple[int, Version]]:
    """Return (message type, version) pairs to test.

    A thorough run tests all pairs. Other runs test every sixth message, rotating through the versions.
    """
    cases = []
    for index, msg_type in enumerate(message_types_with_body() if THOROUGH else message_types_with_body()[::6]):
        first, last = MESSAGE_BOUNDS.get(msg_type, (ALL_VERSIONS[0], ALL_VERSIONS[-1]))
        supported = [version for version in ALL_VERSIONS if first <= version <= last]
        cases += [(msg_type, version) for version in (supported if THOROUGH else [supported[index % len(supported)]])]
    return cases


CASES = select_cases()


@pytest.mark.parametrize(
    "msg_type, version",
    CASES,
    ids=[f"{message_name(msg_type)}-{versions.name(version)}" for msg_type, version in CASES],
)
def test_record_round_trips(msg_type, version):
    record = BODIES[msg_type]
    assert record is not None

    @settings(max_examples=EXAMPLES, deadline=None, database=None, suppress_health_check=list(HealthCheck))
    @given(st.data())
    def check(data):
        value = data.draw(records(record, version))
        body = encode_body(msg_type, value, version)
        decoded = decode_body(msg_type, body, version)
        assert encode_body(msg_type, decoded, version) == body
        assert decoded == value

    check()
