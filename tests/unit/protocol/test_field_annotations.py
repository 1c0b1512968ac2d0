"""The enums, flags and units of wire fields must fit those fields and cover all recorded values."""

import pytest

from protocol import constants, field_constants, versions
from protocol.codec import decode_body
from protocol.compiler import resolve_layout
from protocol.constants import COMPOSED, HealthCheckState, JobState, KillFlag, LogFormat, MailFlag, SpecialStep, Tres
from protocol.describe_values import decode_enum_names, format_enum_value, format_scalar, sentinel_name
from protocol.errno import Errno
from protocol.frame import decode_frame
from protocol.schema import (
    BODIES,
    EXPRESSION_NAMES,
    Field,
    If,
    Record,
    Scalar,
    Switch,
    double,
    epoch,
    u8,
    u16,
    u32,
    u64,
)
from protocol.versions import Version
from tests.support.protocol.wire_data import RECORDED_VERSIONS, WIRE_DATA_DIR, recorded_dbd_messages, recorded_frames

OPEN_ENUMS = {SpecialStep, Errno, Tres}
"""Enums that name only some valid values: step IDs, system errno values and site-defined TRES."""
ZERO_IS_UNSET = {
    "open_mode", "details_open_mode", "cpu_freq_min", "cpu_freq_max", "task_dist", "trigger_array_res_type",
    "start_protocol_ver",
}  # fmt: skip
UNNAMED_VALUES = {
    ("KillJobs", "state"): 12,  # One past the last state: matches any state.
    ("JobInfo", "bitflags"): 0x80,  # No release names this bit.
    ("DbArchiveCond", "purge_event"): 0xFFFF,  # The bits below the flags hold a count.
}
"""Recorded values and bits that have no name."""


def all_wire_fields() -> list[tuple[type[Record], Field]]:
    fields: dict[tuple[type[Record], int], tuple[type[Record], Field]] = {}
    seen: set[type[Record]] = set()

    def walk(record: type[Record], entries: tuple) -> None:
        for entry in entries:
            match entry:
                case Field(type=field_type):
                    fields[record, id(entry)] = (record, entry)
                    for inner in (
                        getattr(field_type, "record", None),
                        getattr(getattr(field_type, "of", None), "record", None),
                    ):
                        if inner is not None and inner not in seen:
                            seen.add(inner)
                            walk(inner, inner.WIRE)
                case If(_, branch, otherwise):
                    walk(record, branch + otherwise)
                case Switch(_, cases):
                    for _, branch in cases:
                        walk(record, branch)

    for body in BODIES.values():
        if body is not None and body not in seen:
            seen.add(body)
            walk(body, body.WIRE)
    return list(fields.values())


def scalar_of(field: Field) -> Scalar | None:
    inner = getattr(field.type, "of", None)
    return field.type if isinstance(field.type, Scalar) else inner if isinstance(inner, Scalar) else None


def test_enum_members_fit_field_width():
    fields = [(record, field) for record, field in all_wire_fields() if field.means is not None]
    assert len(fields) > 200
    widest: dict[tuple[type[Record], str], int] = {}
    for record, field in fields:
        field_type = scalar_of(field)
        assert field_type is not None and field_type not in (double, epoch), (
            f"{record.__name__}.{field.name} takes no number"
        )
        widest[record, field.name] = max(widest.get((record, field.name), 0), field_type.width)
    for record, field in fields:
        biggest = max(member.value for member in field.means)
        assert biggest < 1 << 8 * widest[record, field.name], f"{record.__name__}.{field.name}: {field.means.__name__}"


def test_only_numbers_have_units():
    for record, field in all_wire_fields():
        assert not field.unit or scalar_of(field) not in (None, epoch), f"{record.__name__}.{field.name}"


def recorded_values(version: str):
    """Yield (record, field, value) for every enum-annotated value in the recorded frames."""

    def walk(record: Record, protocol_version: int):
        values = {name: getattr(record, name) for name in record.__struct_fields__}
        yield from walk_entries(record, resolve_layout(type(record), protocol_version), values, protocol_version)

    def walk_entries(record, entries, values, protocol_version):
        for entry in entries:
            match entry:
                case Field(name):
                    items = values[name] if isinstance(values[name], list) else [values[name]]
                    for item in items:
                        if isinstance(item, Record):
                            yield from walk(item, protocol_version)
                        elif entry.means is not None:
                            yield record, entry, item
                case If(condition, branch, otherwise):
                    is_true = eval(condition, dict(EXPRESSION_NAMES), values)
                    yield from walk_entries(record, branch if is_true else otherwise, values, protocol_version)
                case Switch(field, cases):
                    for case_values, branch in cases:
                        if values[field] in case_values:
                            yield from walk_entries(record, branch, values, protocol_version)

    release = versions.by_name(version)
    frames = [decode_frame(data) for data in recorded_frames(version)]
    bodies = [(frame.msg_type, frame.body) for frame in frames]
    bodies += recorded_dbd_messages(version) if (WIRE_DATA_DIR / f"dbd-{version}.bin").exists() else []
    for msg_type, data in bodies:
        body = decode_body(msg_type, data, release, trailing=True)
        if body is not None:
            yield from walk(body, release)


@pytest.mark.parametrize("version", RECORDED_VERSIONS)
def test_recorded_values_have_names(version):
    unknown = set()
    count = 0
    for record, field, value in recorded_values(version):
        count += 1
        if field.means in OPEN_ENUMS or (value == 0 and field.name in ZERO_IS_UNSET):
            continue
        key = (type(record).__name__, field.name)
        allowed = UNNAMED_VALUES.get(key, 0)
        if not sentinel_name(value, scalar_of(field).width) and decode_enum_names(field.means, value)[1] & ~allowed:
            unknown.add((*key, value))
    assert count > 500 and not unknown


def test_composite_value_names_base_state_and_flags():
    assert decode_enum_names(JobState, 0x8001) == (["RUNNING", "COMPLETING"], 0)
    assert decode_enum_names(JobState, 0x80000001) == (["RUNNING"], 0x80000000)
    assert decode_enum_names(LogFormat, 0x8000) == (["ISO8601_MS", "FORMAT_STDERR"], 0)
    for enum, (flags, base) in COMPOSED.items():
        assert max(enum) <= base and not any(flag.value & base for flag in flags)


def test_unnamed_bits_are_shown_next_to_named_ones():
    assert format_enum_value(MailFlag, 0x8001) == "JOB_BEGIN|0x8000"
    assert format_enum_value(HealthCheckState, 0xFF) == "ANY" and format_enum_value(HealthCheckState, 3) == "IDLE|ALLOC"
    assert format_enum_value(KillFlag, 0) == "" and format_enum_value(JobState, 0) == "PENDING"


@pytest.mark.parametrize(
    ("value", "field_type", "unit", "text"),
    [
        (60, u32, "min", "60 min"),
        (0xFFFFFFFF, u32, "min", "INFINITE (0xffffffff)"),
        (0xFFFE, u16, "s", "NO_VAL16 (0xfffe)"),
        (0xFE, u8, "", "NO_VAL8 (0xfe)"),
        (0xFFFE, u32, "", "65534"),
        ((1 << 63) + 512, u64, "MiB", "512 MiB per CPU"),
        (0x80000000 - 5, u32, "over NICE_OFFSET", "-5 (0x7ffffffb)"),
        (0, epoch, "", "0"),
        (1795346621, epoch, "", "2026-11-22T11:23:41Z (1795346621)"),
        (0xFFFFFFFE, epoch, "", "NO_VAL (0xfffffffe)"),
        (0.25, double, "", "0.25"),
    ],
)
def test_scalar_is_formatted_with_unit_or_sentinel_name(value, field_type, unit, text):
    assert format_scalar(value, field_type, None, unit) == text


def test_version_is_formatted_as_release():
    assert format_scalar(0x2A00, u16, Version) == "V24_11 (10752)"


def test_constants_reexports_all_field_enums():
    assert all(getattr(constants, name) is getattr(field_constants, name) for name in field_constants.__all__)
