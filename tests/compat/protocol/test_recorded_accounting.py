"""Recorded slurmdbd traffic must decode completely and encode back to the same bytes."""

import pytest

from protocol import versions
from protocol.auth import authenticate
from protocol.auth.munge import inspect_credential
from protocol.codec import decode_body, encode_body, message_name
from protocol.constants import AUTH_PLUGIN_MUNGE, DbdMessageType, MessageType
from protocol.dbd_constants import PersistType
from protocol.dbd_nested import NestedMessage, pack_messages, pack_relay, unpack_messages, unpack_relay
from protocol.errors import DecodeError
from protocol.frame import decode_frame, encode_frame
from protocol.messages import DbAccountCond, DbAssocCond, DbdMessages, PersistInit
from protocol.schema import BODIES
from protocol.versions import Version
from tests.support.protocol.wire_data import (
    DBD_VERSIONS,
    KEY,
    recorded_dbd_messages,
    recorded_frames,
    recorded_persist_inits,
)

ACCOUNT_FILTERS = {DbdMessageType.DBD_GET_ACCOUNTS, DbdMessageType.DBD_REMOVE_ACCOUNTS}
WITHOUT_LAYOUT = {1456, 1482, 1483, 1484, 1499, 1500, 1505, 1506, 1507}
in_every_recorded_version = pytest.mark.parametrize("release", DBD_VERSIONS)


@in_every_recorded_version
def test_recorded_message_round_trips_exactly(release):
    version = versions.by_name(release)
    for msg_type, body in recorded_dbd_messages(release):
        record = decode_body(msg_type, body, version)
        assert encode_body(msg_type, record, version) == body, message_name(msg_type)


@in_every_recorded_version
def test_recorded_init_round_trips_and_authenticates(release):
    authenticated = 0
    for data in recorded_persist_inits(release):
        frame = decode_frame(data)
        assert encode_frame(frame)[4:] == data
        init = decode_body(frame.msg_type, frame.body, frame.version)
        assert isinstance(init, PersistInit) and encode_body(frame.msg_type, init, frame.version) == frame.body
        assert versions.name(init.version) == release and init.persist_type in set(PersistType)
        if frame.auth.plugin_id == AUTH_PLUGIN_MUNGE:
            assert authenticate(frame, KEY, inspect_credential(KEY, frame.auth.token).encode_time_s).uid in (
                0,
                1001,
                64030,
            )
            authenticated += 1
    assert authenticated


def test_recorded_init_header_may_be_older_than_offered_version():
    frames = [decode_frame(data) for data in recorded_persist_inits("24.11")]
    assert {versions.name(frame.version) for frame in frames} == {"23.02", "24.11"}


@in_every_recorded_version
def test_truncated_message_is_rejected_with_field_and_offset(release):
    version = versions.by_name(release)
    for msg_type, body in recorded_dbd_messages(release):
        size = len(body) - 6 if msg_type in ACCOUNT_FILTERS and version <= Version.V23_11 else len(body)
        for end in range(0, size, 1 if size < 200 else size // 40):
            with pytest.raises(DecodeError) as caught:
                decode_body(msg_type, body[:end], version)
            assert caught.value.field and caught.value.offset is not None
            assert message_name(msg_type) in str(caught.value)


@in_every_recorded_version
def test_bit_flip_yields_record_or_decode_error(release):
    version, outcomes = versions.by_name(release), {True: 0, False: 0}
    for msg_type, body in recorded_dbd_messages(release):
        for step in range(15 if body else 0):
            broken = bytearray(body)
            broken[step * len(body) // 15] ^= 1 << step % 8
            try:
                decode_body(msg_type, bytes(broken), version)
                outcomes[True] += 1
            except DecodeError:
                outcomes[False] += 1
    assert outcomes[True] > 50 and outcomes[False] > 50


@in_every_recorded_version
def test_nested_messages_round_trip(release):
    version, msg_types = versions.by_name(release), set()
    for msg_type, body in recorded_dbd_messages(release):
        record = decode_body(msg_type, body, version)
        if isinstance(record, DbdMessages):
            inner = unpack_messages(record, version)
            assert pack_messages(inner, version) == record
            msg_types |= {message.number for message in inner}
    assert {MessageType.PERSIST_RC, DbdMessageType.DBD_STEP_START, DbdMessageType.DBD_JOB_COMPLETE} <= msg_types


def test_error_in_nested_message_names_its_index():
    good = pack_messages([NestedMessage(DbdMessageType.DBD_GET_STATS)], Version.V24_11).items[0]
    for bad, location in ((b"\5", "number"), (b"\5\x90\0", "JOB_COMPLETE"), (b"\5\xc2\0\0\0\0\0\0\0\0", "number")):
        with pytest.raises(DecodeError, match=rf"items\[1\].*{location}"):
            unpack_messages(DbdMessages(items=[good, bad]), Version.V24_11)


@pytest.mark.parametrize("release", ("24.11", "26.05"))
def test_relayed_message_is_decoded_despite_trailing_buffer(release):
    frames = [decode_frame(data) for data in recorded_frames(release)]
    frames = [frame for frame in frames if frame.msg_type == MessageType.REQUEST_DBD_RELAY]
    assert frames
    for frame in frames:
        record = decode_body(frame.msg_type, frame.body, frame.version)
        message = unpack_relay(record, frame.version)
        assert message.number == DbdMessageType.DBD_STEP_START and message.record.step_id.job_id
        reencoded = pack_relay(message, frame.version).data
        assert record.data[: len(reencoded)] == reencoded and len(record.data) > len(reencoded)


def test_recordings_cover_expected_message_types():
    seen = {release: {msg_type for msg_type, _ in recorded_dbd_messages(release)} for release in DBD_VERSIONS}
    assert {release: len(msg_types) for release, msg_types in seen.items()} == {"22.05": 80, "24.11": 81, "26.05": 78}
    all_seen = set().union(*seen.values())
    unseen = {msg_type for msg_type in DbdMessageType if msg_type not in all_seen} - WITHOUT_LAYOUT
    assert unseen == {1411, 1413, 1418, 1420, 1455, 1457, 1458, 1460, 1488}


def test_every_dbd_type_has_layout_unless_unused_by_slurm():
    assert {int(msg_type) for msg_type in DbdMessageType if msg_type not in BODIES} == WITHOUT_LAYOUT
    assert message_name(1456) == "DBD_MODIFY_WCKEYS" and message_name(13001) == "PROXY_TO_NODE_SEND_RECV"


def test_message_type_renamed_in_26_05_keeps_its_layout():
    pairs, conf = BODIES[1467], BODIES[1508]
    assert (message_name(1467, Version.V25_11), message_name(1467)) == ("DBD_GOT_CONFIG", "DBD_GOT_CONFIG_KEYPAIRS")
    assert message_name(1508) == "DBD_GOT_CONFIG"
    assert pairs is not conf and encode_body(1467, pairs(), Version.V26_05) == encode_body(
        1467, pairs(), Version.V22_05
    )
    with pytest.raises(DecodeError, match=r"does not exist in 25\.11"):
        decode_body(1508, b"", Version.V25_11)


def test_account_filter_from_newer_client_may_omit_trailing_fields():
    msg_type, version = DbdMessageType.DBD_GET_ACCOUNTS, Version.V23_11
    whole = encode_body(msg_type, DbAccountCond(DbAssocCond(user_list=["alice"])), version)
    for missing in (2, 4, 6):
        short = decode_body(msg_type, whole[:-missing], version)
        assert (short.with_deleted, short.assoc_cond.user_list) == (None, ["alice"])
        assert encode_body(msg_type, short, version) == whole[:-missing]
    with pytest.raises(DecodeError, match="with_deleted"):
        decode_body(msg_type, whole[:-1], version)
