"""REQUEST_JOB_WILL_RUN reports when and where a job would start, without starting it."""

import pytest

from flurm.bridge.replies import ResponseForm, to_wire
from flurm.core.effects import Rejected
from protocol.codec import encode_body
from protocol.constants import MessageType
from protocol.messages import JobDescription
from protocol.versions import Version
from tests.support.bridge.request_helpers import (
    NOW_S,
    dispatch_request,
    make_job_description,
    make_registered_cluster,
    make_request_context,
)


def query_will_run(record: JobDescription, version: int = Version.V22_05):
    ctx = make_request_context(state=make_registered_cluster())
    result = dispatch_request(MessageType.REQUEST_JOB_WILL_RUN, record, ctx)
    msg_type, response = to_wire(ResponseForm.RETURN_CODE, result, ctx) if isinstance(result, Rejected) else result
    encode_body(msg_type, response, version)
    return msg_type, response


@pytest.mark.parametrize("version", list(Version))
def test_a_job_that_fits_would_start_now(version):
    msg_type, response = query_will_run(
        make_job_description(min_nodes=3, max_nodes=3, num_tasks=3, min_cpus=3), version
    )
    assert msg_type == MessageType.RESPONSE_JOB_WILL_RUN
    assert (response.node_list, response.part_name, response.proc_cnt) == ("n[1-3]", "debug", 3)
    assert response.start_time == NOW_S
    assert response.job_id == 1


def test_a_job_that_never_fits_is_refused():
    msg_type, response = query_will_run(make_job_description(min_nodes=9, min_cpus=9))
    assert (msg_type, response.return_code) == (MessageType.RESPONSE_SLURM_RC, 2014)


def test_error_names_unknown_partition():
    msg_type, response = query_will_run(make_job_description(partition="nope"))
    assert msg_type == MessageType.RESPONSE_SLURM_RC_MSG
    assert (response.return_code, response.err_msg) == (2000, "invalid partition specified: nope")
