"""The RPC table must cover every request of slurmctld, with a readable error for unsupported ones."""

from pathlib import Path

import pytest

from flurm.bridge.requests import TABLE, RejectingHandler, ServedBy
from protocol.codec import body_class, decode_body, encode_body
from protocol.constants import MessageType
from protocol.messages import JobDescription
from protocol.versions import Version
from tests.support.bridge.request_helpers import ROOT as ROOT_USER
from tests.support.bridge.request_helpers import dispatch_request, make_request_context

ROOT = Path(__file__).parents[3]
SERVED_BY_SLURMCTLD = (ROOT / "tests/data/rpcs/slurmctld.txt").read_text().split()


@pytest.mark.parametrize("name", SERVED_BY_SLURMCTLD)
def test_every_slurmctld_request_is_in_table(name):
    assert MessageType[name] in TABLE


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11])
@pytest.mark.parametrize("msg_type", [each for each, row in TABLE.items() if isinstance(row.handler, RejectingHandler)])
def test_unsupported_request_gets_return_code_in_client_version(msg_type, version):
    response_type, record = dispatch_request(msg_type, None, make_request_context(ROOT_USER))
    decoded = decode_body(response_type, encode_body(response_type, record, version), version)
    assert response_type == MessageType.RESPONSE_SLURM_RC
    assert decoded.return_code == int(TABLE[msg_type].handler.code) & 0xFFFFFFFF


def test_unknown_message_type_returns_einval():
    assert dispatch_request(64000, None, make_request_context())[1].return_code == 22


def test_requests_that_store_blobs_go_to_active_leader():
    stored = {msg_type for msg_type, row in TABLE.items() if row.stores_blobs}
    assert {TABLE[msg_type].served_by for msg_type in stored} == {ServedBy.LEADER}
    assert {body_class(msg_type) for msg_type in stored} >= {JobDescription}


def test_allocation_lookups_are_never_served_from_stale_state():
    request_names = ("REQUEST_JOB_ALLOCATION_INFO", "REQUEST_HET_JOB_ALLOC_INFO", "REQUEST_JOB_SBCAST_CRED")
    assert {TABLE[MessageType[name]].served_by for name in request_names} == {ServedBy.CONFIRMED_LEADER}
