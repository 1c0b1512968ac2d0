"""The native extension must produce the same bytes, values and errors as the Python implementation.

It must also handle valid input itself instead of falling back to Python.
"""

import copy
import gc
import sys
from contextlib import suppress
from random import Random

import pytest

from flurm.slurm.sanitize import sanitize_record
from protocol.auth import CredentialError, MungeKey, k12, munge
from protocol.codec import decode_body, decode_body_at, encode_body, pack, unpack
from protocol.constants import MessageType
from protocol.errors import DecodeError, EncodeError
from protocol.frame import decode_frame
from protocol.layout import iter_field_names, resolve_layout
from protocol.messages import JobDescription, JobInfo, JobInfoResponse, NodeInfo, NodeInfoResponse, ReturnCode, StepId
from protocol.native import core
from protocol.native_compiler import get_native_program
from protocol.schema import BODIES, Record
from protocol.versions import Version, is_supported
from protocol.wire import Bits
from tests.support.protocol.native_parity import call_both_implementations
from tests.support.protocol.wire_data import (
    DBD_VERSIONS,
    KEY,
    RECORDED_VERSIONS,
    RandomRecordBuilder,
    message_types_with_body,
    recorded_dbd_messages,
    recorded_frames,
)
from tests.thorough import THOROUGH

pytestmark = pytest.mark.skipif(core is None, reason="there is no native core: see test_native_build.py")

ALL_VERSIONS = tuple(Version)
SUBMIT = MessageType.REQUEST_SUBMIT_BATCH_JOB
UNUSUAL_VALUES = (
    *(None, True, -1, 255, 256, 1 << 16, 1 << 32, 1 << 63, 1 << 64, -(1 << 63), 10**400, SUBMIT, 0.5, float("nan")),
    *("", "a\0b", "é", "\ud800", b"", b"ab", bytearray(b"ab"), [], (), [None], [1, -1], ("a",), [b"kept"], [[]]),
    *(Bits(3, 8), Bits(0, 0), StepId(), ReturnCode(), object()),
)


def sample_unless_thorough(items, count):
    """Return all items in a thorough run, otherwise a fixed sample of `count` items."""
    return list(items) if THOROUGH else Random(1).sample(list(items), count)


def recorded_bodies():
    frames = [decode_frame(data) for name in RECORDED_VERSIONS for data in recorded_frames(name)]
    messages = [(item.msg_type, item.body, item.version) for item in frames if is_supported(item.version)]
    for name in DBD_VERSIONS:
        messages += [
            (msg_type, body, Version[f"V{name.replace('.', '_')}"]) for msg_type, body in recorded_dbd_messages(name)
        ]
    return [item for item in messages if BODIES.get(item[0]) is not None]


def random_records(count):
    """Yield (random record, version) for a sample of message types and protocol versions."""
    for seed, (msg_type, version) in enumerate(
        sample_unless_thorough(
            [(item, version) for item in message_types_with_body() for version in ALL_VERSIONS], count
        )
    ):
        yield RandomRecordBuilder(seed, version).body(msg_type), version


def test_recorded_bodies_decode_and_encode_as_in_python():
    handled_natively = 0
    for msg_type, body, version in (sample := sample_unless_thorough(recorded_bodies(), 15)):
        with suppress(DecodeError):
            record, end = call_both_implementations(decode_body_at, msg_type, body, 0, version)
            reencoded = call_both_implementations(encode_body, msg_type, record, version)
            program = get_native_program(type(record), version)
            handled_natively += (
                program is not None and program.unpack(body, 0) == (record, end) and program.pack(record) == reencoded
            )
    assert handled_natively > 0.9 * len(sample)


def test_random_records_encode_and_decode_as_in_python():
    for record, version in random_records(25):
        packed = call_both_implementations(pack, record, version)
        assert pack(call_both_implementations(unpack, type(record), packed, version), version) == packed


@pytest.mark.parametrize("version", ALL_VERSIONS if THOROUGH else (ALL_VERSIONS[0], ALL_VERSIONS[-1]))
@pytest.mark.parametrize("record_class", [JobDescription, JobInfo, NodeInfo, ReturnCode])
def test_common_records_are_handled_natively_unless_truncated(record_class, version):
    program, record = (
        get_native_program(record_class, version),
        RandomRecordBuilder(1, version).record(record_class, version),
    )
    packed = program.pack(record)
    assert program.unpack(b"xy" + packed + b"z", 2) == (record, 2 + len(packed))
    assert [end for end in range(len(packed)) if program.unpack(packed[:end], 0)] == []
    assert [program.unpack(packed, offset) for offset in (-1, len(packed) + 1, 1 << 64, None)] == [None] * 4


def test_unusual_field_values_are_encoded_or_rejected_as_in_python():
    random, written, rejected = Random(2), 0, 0
    for record, version in random_records(25):
        for name in iter_field_names(resolve_layout(type(record), version)):
            for value in random.sample(UNUSUAL_VALUES, 3):
                setattr(variant := copy.copy(record), name, value)
                try:
                    call_both_implementations(pack, variant, version)
                    written += 1
                except EncodeError:
                    rejected += 1
    assert written and rejected


def test_preencoded_and_plain_records_mix_in_long_message():
    version, job = ALL_VERSIONS[0], JobInfo(job_id=7, name="x" * 5000)
    listing = JobInfoResponse(record_count=60, jobs=[job, pack(job, version)] * 30)
    packed = get_native_program(JobInfoResponse, version).pack(listing)
    assert packed == call_both_implementations(pack, listing, version)
    assert unpack(JobInfoResponse, packed, version).jobs[59].name == job.name


@pytest.mark.parametrize("hidden", [None, Bits(2, 0), Bits(2, 1)])
def test_hidden_nodes_occupy_no_bytes(hidden):
    nodes = [None if hidden and hidden.mask else NodeInfo(name="a"), NodeInfo(name="b")]
    listing = NodeInfoResponse(record_count=2, node_array=nodes, hidden_nodes=hidden)
    program, packed = (
        get_native_program(NodeInfoResponse, ALL_VERSIONS[-1]),
        call_both_implementations(pack, listing, ALL_VERSIONS[-1]),
    )
    assert program.pack(listing) == packed
    assert program.unpack(packed, 0) == (
        call_both_implementations(unpack, NodeInfoResponse, packed, ALL_VERSIONS[-1]),
        len(packed),
    )


class IntListRecord(Record):
    values: list[int] = []


FIELDS = ((IntListRecord.values, list, True),)
LIST, U8 = ("array32", 0, 1, None, ()), ("u8", 0, 0, None, ())


def test_long_message_yields_to_other_threads():
    pauses = []
    program = core.Program(IntListRecord, FIELDS, (LIST, U8), lambda: pauses.append(1))
    packed = program.pack(IntListRecord([1] * 100_000))
    assert len(pauses) >= 10
    pauses.clear()
    assert program.unpack(packed, 0) and len(pauses) >= 10


def test_concurrent_list_change_falls_back_and_interrupt_propagates():
    record = IntListRecord([1] * 10_000)
    assert core.Program(IntListRecord, FIELDS, (LIST, U8), record.values.clear).pack(record) is None
    with pytest.raises(SystemExit):
        core.Program(IntListRecord, FIELDS, (LIST, U8), sys.exit).pack(IntListRecord([1] * 10_000))


@pytest.mark.parametrize(
    ("fields", "steps"),
    [
        (FIELDS, (("u7", 0, 0, None, ()),)),
        (FIELDS, (("u8", 1, 0, None, ()),)),
        (FIELDS, (LIST,)),
        (FIELDS, (("array32", 0, 0, None, ()), U8)),
        (FIELDS, (*[LIST] * 30, U8)),
        (FIELDS, (("skip", 0, 2, None, ()), U8)),
        (FIELDS, (("skip", 0, -1, None, ()),)),
        (FIELDS, (("if", 0, 0, None, (1,)),)),
        (FIELDS, (("if", 0, 0, None, (0,) * 5),)),
        (FIELDS, (("record", 0, 0, None, ()),)),
        (FIELDS, (("call", 0, 0, (len,), ()),)),
        (FIELDS * 1000, ()),
        (((JobInfo.name, None, False),), ()),
    ],
)
def test_out_of_bounds_program_is_rejected(fields, steps):
    with pytest.raises(ValueError, match="a program with"):
        core.Program(IntListRecord, fields, steps, int)


def test_k12_declines_chunks_that_are_not_tuples_of_bytes():
    assert [core.k12(1, body) for body in ((b"a",), ([b"a"],), ((bytearray(1),),), [(b"a",)])] == [None] * 4


def test_k12_matches_library_at_block_and_chunk_boundaries():
    edges = [0, 168, 336, *(8192 * chunks for chunks in (1, 2, 4, 5, 6, 9))]
    sizes = [edge + delta for edge in edges for delta in range(-6, 2) if edge + delta >= 0] + [8192 * 257 + 9]
    data = Random(3).randbytes(sizes[-1])
    for size in sizes:
        assert core.k12(size % 65536, data[:size]) == call_both_implementations(
            k12._compute_digest, size % 65536, data[:size]
        )


def seal_both_ways(payload, **overrides):
    kwargs = {
        "uid": 1001,
        "gid": 2002,
        "now_s": 1e9,
        "ttl_s": 7,
        "uid_restriction": 3,
        "gid_restriction": 4,
        **overrides,
    }
    return call_both_implementations(munge.seal, KEY, payload, random=lambda count: bytes(range(count)), **kwargs)


def test_credentials_of_any_length_match_python():
    for size in (*range(50), *range(6020, 6060)):
        text = seal_both_ways(payload := Random(size).randbytes(size), addr=bytes(4 * (size % 2)))
        assert call_both_implementations(
            munge.inspect_credential, KEY, text
        ).payload == payload and call_both_implementations(munge.get_credential_serial, text)
        assert size > 6020 or core.munge_open(KEY.cipher_key, KEY.mac_key, text)


def test_recorded_credentials_are_decoded_natively():
    frames = [decode_frame(data) for name in RECORDED_VERSIONS for data in recorded_frames(name)]
    for text in sample_unless_thorough(
        [frame.auth.token for frame in frames if frame.auth and frame.auth.plugin_id == 101], 30
    ):
        assert munge.Credential(*core.munge_open(KEY.cipher_key, KEY.mac_key, text)) == call_both_implementations(
            munge.inspect_credential, KEY, text
        )


def test_tampered_credential_or_wrong_key_is_rejected():
    text = seal_both_ways(b"x" * 33)
    for index in range(len(text)):
        for replacement in {"A", "/", "=", ":", "é"} - {text[index]}:
            changed = text[:index] + replacement + text[index + 1 :]
            assert core.munge_open(KEY.cipher_key, KEY.mac_key, changed) is None
    with pytest.raises(CredentialError):
        call_both_implementations(munge.inspect_credential, MungeKey(bytes(32)), text)


def test_credential_serials_are_unique():
    assert len({munge.get_credential_serial(munge.seal(KEY, b"", uid=0, gid=0, now_s=0)) for _ in range(100)}) == 100


@pytest.mark.parametrize(("text", "readable"), [("a\0b", "a"), ("\udcff", "\U0010feff"), ("é", "é")])
def test_string_that_needs_escaping_is_found_at_any_depth(text, readable):
    assert core.is_plain(JobInfoResponse(jobs=[JobInfo(name="plain", gres_detail_str=["text"])]), Record)
    sanitize_record(listing := JobInfoResponse(jobs=[JobInfo(gres_detail_str=["plain", text])]))
    assert listing.jobs[0].gres_detail_str == ["plain", readable]


def test_no_leaks_on_success_or_fallback():
    cases = [
        (RandomRecordBuilder(5, version).record(record_class, version), version)
        for record_class in (JobDescription, JobInfo)
        for version in ALL_VERSIONS[::7]
    ]
    cases = [
        (get_native_program(type(sample), version), sample, pack(sample, version))
        for sample, version in [*cases, *random_records(25)][:200]
    ]
    text, name = seal_both_ways(b"x"), "é" * 5000
    hidden = NodeInfoResponse(record_count=2, node_array=[None, NodeInfo()], hidden_nodes=Bits(2, 1))
    cases.append((get_native_program(NodeInfoResponse, ALL_VERSIONS[-1]), hidden, pack(hidden, ALL_VERSIONS[-1])))
    half_written = JobInfoResponse(record_count=2, jobs=[JobInfo(name=name), JobInfo(job_id=-1)])

    def exercise_extension():
        for program, record, packed in cases:
            if program is not None:
                program.pack(record), core.is_plain(record, Record)
                for end in range(len(packed), -1, -29):
                    program.unpack(packed[:end], 0)
        (
            get_native_program(JobInfoResponse, ALL_VERSIONS[0]).pack(half_written),
            core.k12(1, b"abc"),
            core.munge_serial(text),
        )
        core.munge_open(KEY.cipher_key, KEY.mac_key, text), core.munge_open(KEY.mac_key, KEY.mac_key, text)
        munge.seal(KEY, b"", uid=0, gid=0, now_s=0), core.Program(IntListRecord, FIELDS, (LIST, U8), int)
        with suppress(ValueError):
            core.Program(IntListRecord, FIELDS, (LIST,), int)

    def allocation_counts():
        """Return the number of allocated blocks, followed by the reference counts of the watched objects."""
        no_val = decode_body(MessageType.RESPONSE_SLURM_RC, b"\xff\xff\xff\xfe", ALL_VERSIONS[0]).return_code
        watched = (None, True, False, 0, no_val, name, text, FIELDS, *(item for case in cases for item in case))
        return [sys.getallocatedblocks(), *map(sys.getrefcount, watched)]

    def max_count_change(rounds):
        before = allocation_counts()
        for _ in range(rounds):
            exercise_extension()
        return max(abs(current - previous) for current, previous in zip(allocation_counts(), before, strict=True))

    gc.disable()
    try:
        # A leak shows in every attempt; noise from other tests' threads and growing free lists does not.
        assert any(max_count_change(40) < 40 for _ in range(20))
    finally:
        gc.enable()
