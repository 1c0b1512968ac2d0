"""sprio with controllers of old and new releases."""

from types import SimpleNamespace

import pytest

from flurm.client.sprio import command as sprio
from flurm.config import Config
from protocol.constants import NICE_OFFSET
from protocol.messages import BuildInfoResponse, PriorityFactorsResponse
from protocol.messages.stats import PriorityFactors, PriorityFactorsObject

FACTORS = {"priority_age": 30.0, "priority_site": NICE_OFFSET + 5, "nice": NICE_OFFSET + 2}


def run_sprio(capsys, line, **fields):
    """Run sprio against the jobs 7 and 8 and return its output tokens."""
    rows = [PriorityFactorsObject(job_id=job_id, **fields) for job_id in (7, 8)]
    controller = SimpleNamespace(
        config=Config(),
        request=lambda *_: BuildInfoResponse(priority_type="priority/multifactor"),
        fetch=lambda *_: PriorityFactorsResponse(rows),
        prefer_version=lambda version: None,
    )
    assert sprio.run(["-h", *line.split()], lambda: controller) == 0
    return capsys.readouterr().out.split()


@pytest.mark.parametrize(
    ("line", "jobs"), [("-j", "78"), ("-j 8", "8"), ("-j -n 8", "8"), ("-j 7 --jobs 8", "78"), ("-j7 -j", "7")]
)
def test_jobs_option_takes_later_argument_or_none(capsys, line, jobs):
    assert run_sprio(capsys, f"-o%i {line}", **FACTORS) == list(jobs)


@pytest.mark.parametrize("fields", [FACTORS, {"prio_factors": PriorityFactors(**FACTORS)}])
def test_factors_are_read_from_old_and_new_record_layouts(capsys, fields):
    assert run_sprio(capsys, "-j7 -o%Y,%A,%S,%N", **fields) == ["33,30,5,2"]


def test_sprio_has_account_and_qos_columns(capsys):
    assert run_sprio(capsys, "-j7 -So -o%o,%n", account="lab", qos="fast") == ["lab,fast"]
    assert {"%o", "%Y"} < {*run_sprio(capsys, "--helpformat")}
