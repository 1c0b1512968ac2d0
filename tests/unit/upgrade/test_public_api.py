"""The public API that each release from 0.3.0 on has recorded still exists."""

import json

import pytest

import flurm
from tests.support.upgrade import public_api

RECORDED = {path.stem: json.loads(path.read_text()) for path in sorted(public_api.DIRECTORY.glob("*.json"))}


@pytest.mark.parametrize("release", RECORDED)
def test_public_api_of_the_release_remains(release):
    assert list(public_api.missing_from_current_code(RECORDED[release])) == []


def test_release_has_recorded_its_public_api():
    assert flurm.__version__ in RECORDED or ".dev" in flurm.__version__, f"run `python -m {public_api.__name__}`"


def test_documented_names_are_public_and_internal_ones_are_not():
    names = public_api.describe().keys()
    assert {"flurm:Job.wait", "flurm.otp:GenServer.handle_call", "flurm.sched.policies:Backfill.decide"} <= names
    assert not {"flurm.sched.plan:SchedulingCycle", "flurm.sched.policies:run_policy", "protocol:codec"} & names
