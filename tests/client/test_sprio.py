"""sprio with controllers of old and new releases."""

from types import SimpleNamespace

import pytest

from flurm.client.sprio import command as sprio
from flurm.config import Config
from protocol.constants import NICE_OFFSET
from protocol.messages import BuildInfoResponse, PriorityFactorsResponse
from protocol.messages.stats import PriorityFactors, PriorityFactorsObject

FACTORS = {"priority_age": 30.0, "priority_site": NICE_OFFSET + 5, "nice": NICE_OFFSET + 2}


def listed(capsys, line, **fields):
    rows = [PriorityFactorsObject(job_id=each, **fields) for each in (7, 8)]
    controller = SimpleNamespace(
        config=Config(),
        ask=lambda *_: BuildInfoResponse(priority_type="priority/multifactor"),
        fetch=lambda *_: PriorityFactorsResponse(rows),
        prefer=lambda version: None,
    )
    assert sprio.run(["-h", *line.split()], lambda: controller) == 0
    return capsys.readouterr().out.split()


@pytest.mark.parametrize(
    ("line", "jobs"), [("-j", "78"), ("-j 8", "8"), ("-j -n 8", "8"), ("-j 7 --jobs 8", "78"), ("-j7 -j", "7")]
)
def test_jobs_may_be_named_in_a_later_word_or_not_at_all(capsys, line, jobs):
    assert listed(capsys, f"-o%i {line}", **FACTORS) == list(jobs)


@pytest.mark.parametrize("fields", [FACTORS, {"prio_factors": PriorityFactors(**FACTORS)}])
def test_factors_are_found_where_each_release_has_them(capsys, fields):
    assert listed(capsys, "-j7 -o%Y,%A,%S,%N", **fields) == ["33,30,5,2"]


def test_it_has_the_newer_columns(capsys):
    assert listed(capsys, "-j7 -So -o%o,%n", account="lab", qos="fast") == ["lab,fast"]
    assert {"%o", "%Y"} < {*listed(capsys, "--helpformat")}
