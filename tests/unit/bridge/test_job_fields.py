"""The job field table must cover every field, and values must round-trip through it."""

import msgspec
import pytest

from flurm.bridge.jobs.fields import (
    FIELDS,
    SPECIAL_FIELDS,
    fields_from_desc,
    fields_from_info,
    spec_to_info,
    split_fields,
)
from flurm.core.records.jobs import JobSpec, Script
from protocol.constants import NICE_OFFSET
from protocol.messages import JobDescription

REPORTED_FIELDS = [field for field in FIELDS if field.info_name and field.name in JobSpec.__struct_fields__]
VALUES = {int: 7, int | None: 7, str: "x", str | None: "x"}


def test_every_job_field_is_in_table_or_exempt():
    """Add a new field to `FIELDS`, with its names in the request and in the info response."""
    rows = [field.name for field in FIELDS]
    assert sorted([*rows, *SPECIAL_FIELDS]) == sorted({*JobSpec.__struct_fields__, *Script.__struct_fields__})


@pytest.mark.parametrize("field", REPORTED_FIELDS, ids=lambda field: field.name)
def test_field_round_trips_through_job_info(field):
    spec_field = next(candidate for candidate in msgspec.structs.fields(JobSpec) if candidate.name == field.name)
    value = not spec_field.default if spec_field.type is bool else VALUES[spec_field.type]
    info = spec_to_info(JobSpec(**{field.name: value}))
    assert info != spec_to_info(JobSpec())
    assert fields_from_info(info) == {**fields_from_info(spec_to_info(JobSpec())), field.name: value}


def test_empty_request_sets_no_fields():
    assert fields_from_desc(JobDescription()) == {}


def test_request_fields_are_converted_to_core_values():
    record = JobDescription(name="a", comment="", nice=NICE_OFFSET + 3, requeue=0, partition="x,y", min_nodes=2)
    spec, script = split_fields(fields_from_desc(record))
    assert spec == {"nice": 3, "requeue": False, "partitions": ("x", "y"), "min_nodes": 2}
    assert script == {"name": "a", "comment": None}
