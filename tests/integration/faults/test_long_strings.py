"""Very long strings in one user's request delay neither other clients nor a controller restart."""

import contextlib
import threading
import time

import pytest

from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError
from tests.thorough import thorough_only

pytestmark = thorough_only

USER = 65534
MAX_LATENCY_S = 2.0
"""The longest acceptable submission latency. Each of these strings once blocked all clients for many seconds."""


@pytest.fixture(scope="module")
def cluster():
    cluster = Daemons()
    cluster.config.write_text(f'{cluster.config.read_text()}features = ["a"]\n')
    with cluster:
        cluster.wait_for_node()
        yield cluster


@contextlib.contextmanager
def assert_others_not_blocked(cluster):
    """Submit jobs from another thread during the block, and assert that none is slow."""
    stop, latencies_s = threading.Event(), []

    def submit():
        while not stop.is_set():
            start_s = time.monotonic()
            cluster.client.submit("true", priority=0)
            latencies_s.append(time.monotonic() - start_s)

    submitter = threading.Thread(target=submit)
    submitter.start()
    try:
        yield
    finally:
        stop.set()
        submitter.join()
    assert max(latencies_s) < MAX_LATENCY_S


def make_user_client(cluster):
    return RpcClient(cluster.address, Signer(cluster.signer.key, USER, USER))


def test_126_kb_array_expression_is_accepted_without_blocking(cluster):
    text = ",".join(["0-1000"] * 18_000)
    with assert_others_not_blocked(cluster):
        array = make_user_client(cluster).submit("true", priority=0, user_id=USER, group_id=USER, array_inx=text)
    cluster.kill_controller()
    start_s = time.monotonic()
    cluster.start()
    assert time.monotonic() - start_s < 15
    assert int(cluster.client.jobs()[array].array_task_str, 16).bit_count() == 1001


@pytest.mark.parametrize(
    "field", [{"job_id_str": "1_[" + "0-1000," * 200_000 + "1]"}, {"dependency": "after" + ":1" * 700_000}]
)
def test_string_over_one_megabyte_is_rejected(cluster, field):
    user = make_user_client(cluster)
    job_id = user.submit("true", priority=0, user_id=USER, group_id=USER)
    with assert_others_not_blocked(cluster):
        response = user.request(MessageType.REQUEST_UPDATE_JOB, JobDescription(**({"job_id_str": str(job_id)} | field)))
    assert response.return_code in (Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_PATHNAME_TOO_LONG)


@pytest.mark.parametrize(
    "field",
    [
        pytest.param({"dependency": "after" + ":1_1000000000" * 150}, id="tasks that no array can have"),
        pytest.param({"features": "&".join(["[" + "|".join("a" * 20_000) + "]"] * 8)}, id="features in many ways"),
    ],
)
def test_long_dependency_or_constraint_does_not_block_other_jobs(cluster, field):
    with assert_others_not_blocked(cluster), contextlib.suppress(RpcRejectedError):
        make_user_client(cluster).submit("true", user_id=USER, group_id=USER, **field)
    start_s = time.monotonic()
    cluster.wait_for_jobs({cluster.client.submit("true")})
    assert time.monotonic() - start_s < MAX_LATENCY_S
