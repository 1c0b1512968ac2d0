"""The native core against Python: the same bytes, values and errors; and it does take what is in order."""

import copy
import gc
import sys
from contextlib import suppress
from random import Random

import pytest

from flurm.bridge.readable import make_readable
from protocol.auth import CredentialError, MungeKey, k12, munge
from protocol.codec import decode_body, decode_body_at, encode_body, pack, unpack
from protocol.constants import MessageType
from protocol.errors import DecodeError, EncodeError
from protocol.frame import decode_frame
from protocol.layout import names, resolve
from protocol.messages import JobDescription, JobInfo, JobInfoResponse, NodeInfo, NodeInfoResponse, ReturnCode, StepId
from protocol.native import core
from protocol.programs import program_of
from protocol.schema import BODIES, Record
from protocol.versions import Version, is_supported
from protocol.wire import Bits
from tests.protocol.both import agreed
from tests.protocol.wire_data import (
    DBD_VERSIONS,
    KEY,
    RECORDED_VERSIONS,
    Builder,
    bodies,
    recorded_frames,
    recorded_messages,
)
from tests.thorough import THOROUGH

pytestmark = pytest.mark.skipif(core is None, reason="there is no native core: see test_native_build.py")

ALL = tuple(Version)
SUBMIT = MessageType.REQUEST_SUBMIT_BATCH_JOB
ODD = (
    *(None, True, -1, 255, 256, 1 << 16, 1 << 32, 1 << 63, 1 << 64, -(1 << 63), 10**400, SUBMIT, 0.5, float("nan")),
    *("", "a\0b", "é", "\ud800", b"", b"ab", bytearray(b"ab"), [], (), [None], [1, -1], ("a",), [b"kept"], [[]]),
    *(Bits(3, 8), Bits(0, 0), StepId(), ReturnCode(), object()),
)


def share(things, count):
    """All in the thorough run; else so many, always the same."""
    return list(things) if THOROUGH else Random(1).sample(list(things), count)


def recorded_bodies():
    frames = [decode_frame(data) for name in RECORDED_VERSIONS for data in recorded_frames(name)]
    found = [(each.msg_type, each.body, each.version) for each in frames if is_supported(each.version)]
    for name in DBD_VERSIONS:
        found += [(number, body, Version[f"V{name.replace('.', '_')}"]) for number, body in recorded_messages(name)]
    return [each for each in found if BODIES.get(each[0]) is not None]


def made_at_random(count):
    """Records of messages in a version."""
    for seed, (number, version) in enumerate(share([(each, version) for each in bodies() for version in ALL], count)):
        yield Builder(seed, version).body(number), version


def test_recorded_bodies_are_read_and_written_by_the_core_as_by_python():
    taken = 0
    for number, body, version in (some := share(recorded_bodies(), 15)):
        with suppress(DecodeError):
            record, end = agreed(decode_body_at, number, body, 0, version)
            again = agreed(encode_body, number, record, version)
            program = program_of(type(record), version)
            taken += program is not None and program.unpack(body, 0) == (record, end) and program.pack(record) == again
    assert taken > 0.9 * len(some)


def test_records_of_any_message_and_release_come_out_the_same():
    for record, version in made_at_random(25):
        packed = agreed(pack, record, version)
        assert pack(agreed(unpack, type(record), packed, version), version) == packed


@pytest.mark.parametrize("version", ALL if THOROUGH else (ALL[0], ALL[-1]))
@pytest.mark.parametrize("kind", [JobDescription, JobInfo, NodeInfo, ReturnCode])
def test_the_core_itself_takes_what_is_most_frequent_and_none_of_it_cut_short(kind, version):
    program, record = program_of(kind, version), Builder(1, version).record(kind, version)
    packed = program.pack(record)
    assert program.unpack(b"xy" + packed + b"z", 2) == (record, 2 + len(packed))
    assert [end for end in range(len(packed)) if program.unpack(packed[:end], 0)] == []
    assert [program.unpack(packed, offset) for offset in (-1, len(packed) + 1, 1 << 64, None)] == [None] * 4


def test_a_field_with_any_value_is_written_or_refused_as_by_python():
    random, written, refused = Random(2), 0, 0
    for record, version in made_at_random(25):
        for name in names(resolve(type(record), version)):
            for value in random.sample(ODD, 3):
                setattr(odd := copy.copy(record), name, value)
                try:
                    agreed(pack, odd, version)
                    written += 1
                except EncodeError:
                    refused += 1
    assert written and refused


def test_kept_forms_are_joined_with_records_however_long_it_gets():
    version, job = ALL[0], JobInfo(job_id=7, name="x" * 5000)
    listing = JobInfoResponse(record_count=60, jobs=[job, pack(job, version)] * 30)
    packed = program_of(JobInfoResponse, version).pack(listing)
    assert packed == agreed(pack, listing, version)
    assert unpack(JobInfoResponse, packed, version).jobs[59].name == job.name


@pytest.mark.parametrize("hidden", [None, Bits(2, 0), Bits(2, 1)])
def test_nodes_that_are_hidden_have_no_bytes(hidden):
    nodes = [None if hidden and hidden.mask else NodeInfo(name="a"), NodeInfo(name="b")]
    listing = NodeInfoResponse(record_count=2, node_array=nodes, hidden_nodes=hidden)
    program, packed = program_of(NodeInfoResponse, ALL[-1]), agreed(pack, listing, ALL[-1])
    assert program.pack(listing) == packed
    assert program.unpack(packed, 0) == (agreed(unpack, NodeInfoResponse, packed, ALL[-1]), len(packed))


class Numbers(Record):
    values: list[int] = []


FIELDS = ((Numbers.values, list, True),)
LIST, U8 = ("array32", 0, 1, None, ()), ("u8", 0, 0, None, ())


def test_other_threads_get_their_turn_within_a_long_message():
    pauses = []
    program = core.Program(Numbers, FIELDS, (LIST, U8), lambda: pauses.append(1))
    packed = program.pack(Numbers([1] * 100_000))
    assert len(pauses) >= 10
    pauses.clear()
    assert program.unpack(packed, 0) and len(pauses) >= 10


def test_a_list_that_changes_meanwhile_is_declined_and_an_interrupt_gets_through():
    record = Numbers([1] * 10_000)
    assert core.Program(Numbers, FIELDS, (LIST, U8), record.values.clear).pack(record) is None
    with pytest.raises(SystemExit):
        core.Program(Numbers, FIELDS, (LIST, U8), sys.exit).pack(Numbers([1] * 10_000))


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
def test_a_program_that_could_leave_its_bounds_is_refused(fields, steps):
    with pytest.raises(ValueError, match="a program with"):
        core.Program(Numbers, fields, steps, int)


def test_digests_are_those_of_the_library_at_every_edge_of_blocks_and_chunks():
    edges = [0, 168, 336, *(8192 * chunks for chunks in (1, 2, 4, 5, 6, 9))]
    sizes = [edge + beside for edge in edges for beside in range(-6, 2) if edge + beside >= 0] + [8192 * 257 + 9]
    noise = Random(3).randbytes(sizes[-1])
    for size in sizes:
        assert core.k12(size % 65536, noise[:size]) == agreed(k12._digest, size % 65536, noise[:size])


def sealed(payload, **how):
    given = {"uid": 1001, "gid": 2002, "now_s": 1e9, "ttl_s": 7, "uid_restriction": 3, "gid_restriction": 4, **how}
    return agreed(munge.seal, KEY, payload, random=lambda count: bytes(range(count)), **given)


def test_credentials_are_sealed_and_opened_as_in_python_whatever_their_length():
    for size in (*range(50), *range(6020, 6060)):
        text = sealed(payload := Random(size).randbytes(size), addr=bytes(4 * (size % 2)))
        assert agreed(munge.inspect, KEY, text).payload == payload and agreed(munge.serial_of, text)
        assert size > 6020 or core.munge_open(KEY.cipher_key, KEY.mac_key, text)


def test_recorded_credentials_are_opened_by_the_core():
    frames = [decode_frame(data) for name in RECORDED_VERSIONS for data in recorded_frames(name)]
    for text in share([frame.auth.token for frame in frames if frame.auth and frame.auth.plugin_id == 101], 30):
        assert munge.Credential(*core.munge_open(KEY.cipher_key, KEY.mac_key, text)) == agreed(munge.inspect, KEY, text)


def test_no_credential_with_a_changed_character_or_of_another_key_is_opened():
    text = sealed(b"x" * 33)
    for place in range(len(text)):
        for other in {"A", "/", "=", ":", "é"} - {text[place]}:
            changed = text[:place] + other + text[place + 1 :]
            assert core.munge_open(KEY.cipher_key, KEY.mac_key, changed) is None
    with pytest.raises(CredentialError):
        agreed(munge.inspect, MungeKey(bytes(32)), text)


def test_no_two_credentials_are_alike():
    assert len({munge.serial_of(munge.seal(KEY, b"", uid=0, gid=0, now_s=0)) for _ in range(100)}) == 100


@pytest.mark.parametrize(("text", "readable"), [("a\0b", "a"), ("\udcff", "\U0010feff"), ("é", "é")])
def test_an_odd_text_is_noticed_at_any_depth(text, readable):
    assert core.is_plain(JobInfoResponse(jobs=[JobInfo(name="plain", gres_detail_str=["text"])]), Record)
    make_readable(listing := JobInfoResponse(jobs=[JobInfo(gres_detail_str=["plain", text])]))
    assert listing.jobs[0].gres_detail_str == ["plain", readable]


def test_nothing_leaks_whether_it_is_taken_or_declined():
    cases = [(Builder(5, each).record(kind, each), each) for kind in (JobDescription, JobInfo) for each in ALL[::7]]
    cases = [(program_of(type(it), each), it, pack(it, each)) for it, each in [*cases, *made_at_random(25)][:200]]
    text, name = sealed(b"x"), "é" * 5000
    hidden = NodeInfoResponse(record_count=2, node_array=[None, NodeInfo()], hidden_nodes=Bits(2, 1))
    cases.append((program_of(NodeInfoResponse, ALL[-1]), hidden, pack(hidden, ALL[-1])))
    half_written = JobInfoResponse(record_count=2, jobs=[JobInfo(name=name), JobInfo(job_id=-1)])

    def work():
        for program, record, packed in cases:
            if program is not None:
                program.pack(record), core.is_plain(record, Record)
                for end in range(len(packed), -1, -29):
                    program.unpack(packed[:end], 0)
        program_of(JobInfoResponse, ALL[0]).pack(half_written), core.k12(1, b"abc"), core.munge_serial(text)
        core.munge_open(KEY.cipher_key, KEY.mac_key, text), core.munge_open(KEY.mac_key, KEY.mac_key, text)
        munge.seal(KEY, b"", uid=0, gid=0, now_s=0), core.Program(Numbers, FIELDS, (LIST, U8), int)
        with suppress(ValueError):
            core.Program(Numbers, FIELDS, (LIST,), int)

    def held():
        not_given = decode_body(MessageType.RESPONSE_SLURM_RC, b"\xff\xff\xff\xfe", ALL[0]).return_code
        watched = (None, True, False, 0, not_given, name, text, FIELDS, *(each for case in cases for each in case))
        return [sys.getallocatedblocks(), *map(sys.getrefcount, watched)]

    def drift(rounds):
        before = held()
        for _ in range(rounds):
            work()
        return max(abs(now - then) for now, then in zip(held(), before, strict=True))

    gc.disable()
    try:
        # A leak shows in every try; what other tests' threads allocate, and lists of free objects that fill, do not.
        assert any(drift(40) < 40 for _ in range(20))
    finally:
        gc.enable()
