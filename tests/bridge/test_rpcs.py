"""Every request that slurmctld serves has its row; what is not carried out gets an answer that clients read."""

from pathlib import Path

import pytest

from flurm.bridge.requests import TABLE, By, Refused
from protocol.codec import body_class, decode_body, encode_body
from protocol.constants import MessageType
from protocol.messages import JobDescription
from protocol.versions import Version
from tests.bridge.sent import ROOT as ROOT_USER
from tests.bridge.sent import ask, context

ROOT = Path(__file__).parents[2]
SERVED_BY_SLURMCTLD = (ROOT / "tests/data/rpcs/slurmctld.txt").read_text().split()


@pytest.mark.parametrize("name", SERVED_BY_SLURMCTLD)
def test_every_request_that_slurmctld_serves_has_a_row(name):
    assert MessageType[name] in TABLE


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11])
@pytest.mark.parametrize("number", [each for each, row in TABLE.items() if isinstance(row.function, Refused)])
def test_what_is_not_carried_out_gets_a_number_in_the_askers_release(number, version):
    kind, record = ask(number, None, context(ROOT_USER))
    read = decode_body(kind, encode_body(kind, record, version), version)
    assert kind == MessageType.RESPONSE_SLURM_RC
    assert read.return_code == int(TABLE[number].function.code) & 0xFFFFFFFF


def test_a_number_that_nobody_knows_is_an_invalid_argument():
    assert ask(64000, None, context())[1].return_code == 22


def test_what_stores_contents_changes_something_and_describes_jobs():
    stored = {number for number, row in TABLE.items() if row.stores}
    assert {TABLE[number].by for number in stored} == {By.IN_CHARGE}
    assert {body_class(number) for number in stored} >= {JobDescription}


def test_srun_in_a_job_that_has_just_started_is_not_answered_by_a_controller_that_is_a_moment_late():
    asked = ("REQUEST_JOB_ALLOCATION_INFO", "REQUEST_HET_JOB_ALLOC_INFO", "REQUEST_JOB_SBCAST_CRED")
    assert {TABLE[MessageType[name]].by for name in asked} == {By.SURE}
