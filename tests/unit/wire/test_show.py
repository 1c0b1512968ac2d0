"""Tests of `flurm wire show`, which prints the layout of a message or record."""

import json

import pytest

from flurm.client.wire.show import layout_rows
from protocol import versions
from protocol.layout import iter_field_names, resolve_layout
from protocol.schema import BODIES
from tests.support.wire.recordings import run_wire


def test_a_message_is_found_by_name_number_and_record():
    by_name = json.loads(run_wire("show", "request_job_info", "--json").stdout)
    by_number = json.loads(run_wire("show", 2003, "--json").stdout)
    by_record = json.loads(run_wire("show", "jobinforequest", "--json").stdout)
    assert by_name == by_number and by_name["fields"] == by_record["fields"]
    assert [field["name"] for field in by_name["fields"]] == ["last_update", "show_flags", "job_ids"]


def test_a_field_has_its_type_bounds_meaning_and_unit():
    text = run_wire("show", "JobInfo", "--version", "24.11").stdout
    assert ["job_id", "u32", "24.11..25.05"] in [line.split() for line in text.splitlines()]
    assert ["time_limit", "u32", "24.11..", "min"] in [line.split() for line in text.splitlines()]
    assert ["job_state", "u32", "24.11..", "JobState"] in [line.split() for line in text.splitlines()]
    assert "JobState: PENDING 0, RUNNING 1" in text


def test_typo_gets_suggestions():
    result = run_wire("show", "REQUEST_JOBINFO")
    assert result.exit_code == 1 and "did you mean REQUEST_JOB_INFO" in result.stderr


def test_the_generated_code_is_shown():
    text = run_wire("show", "RESPONSE_SLURM_RC", "--source").stdout
    assert "def unpack(_d, _o):" in text and "def pack(_r, _b):" in text


def test_unknown_release_and_missing_message_have_different_exit_codes():
    assert run_wire("show", "REQUEST_PING", "--version", "19.05").exit_code == 2
    result = run_wire("show", "REQUEST_KILL_JOBS", "--version", "22.05")
    assert result.exit_code == 1 and "does not exist in 22.05" in result.stderr


@pytest.mark.parametrize("version", versions.Version, ids=versions.name)
def test_table_lists_exactly_the_fields_of_a_version(version):
    for record in {record for record in BODIES.values() if record is not None}:
        listed = {row.name for row in layout_rows(record, version) if row.type}
        assert listed == set(iter_field_names(resolve_layout(record, version)))
