"""A site's job_submit plugin: a rejection cannot be bypassed, and an exception fails only that request."""

import pytest

from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.messages import JobDescription
from tests.support.faults.daemons import Daemons, RpcClient, make_job_description
from tests.thorough import thorough_only

RAISING_HOOK = """
def job_submit(job, partitions, uid):
    if job.name == "odd":
        raise ValueError("what a name")

def job_modify(job, record, partitions, uid):
    if job.comment == "odd":
        raise KeyError("comment")
"""


@thorough_only
def test_hook_exception_fails_only_the_request_and_is_reported(tmp_path):
    (tmp_path / "job_submit.py").write_text(RAISING_HOOK)
    with Daemons(tmp_path, job_submit_plugins=["python"]) as cluster:
        cluster.wait_for_node()
        tree_before = cluster.fetch_json("/api/tree")
        for msg_type in (MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_JOB_WILL_RUN):
            assert (
                "site's job_submit plugin failed"
                in cluster.client.request(msg_type, make_job_description("true", name="odd")).err_msg
            )
        held = cluster.client.submit("true", priority=0)
        response = cluster.client.request(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id=held, comment="odd"))
        assert response.return_code
        cluster.wait_for_jobs({cluster.client.submit("true")})
        expected = "failing     job submit plugins: 'comment' was not found"
        cluster.wait_until("the failure is reported", lambda: expected in cluster.run("status").stdout)
        assert total_restarts(cluster.fetch_json("/api/tree")) == total_restarts(tree_before)


PROTECTING_HOOK = """
def job_submit(job, partitions, uid):
    pass

def job_modify(job, record, partitions, uid):
    if record is not None and record.name == "kept":
        return "it stays as it is"
"""
USER = 65534


@pytest.fixture(scope="module")
def protected_cluster(tmp_path_factory):
    """Yield a cluster whose job_submit plugin rejects updates to jobs named "kept"."""
    directory = tmp_path_factory.mktemp("keeper")
    (directory / "job_submit.py").write_text(PROTECTING_HOOK)
    with Daemons(directory, job_submit_plugins=["python"]) as cluster:
        yield cluster


@pytest.mark.parametrize("name", ["{}", "0000000000{}", "{}_4294967294", "+{}"])
def test_job_id_spelling_cannot_bypass_job_modify_hook(protected_cluster, name):
    user = RpcClient(protected_cluster.address, Signer(protected_cluster.signer.key, USER, USER))
    job = user.submit("true", priority=0, name="kept", user_id=USER, group_id=USER)
    change = JobDescription(job_id_str=name.format(job), comment="changed")
    assert user.request(MessageType.REQUEST_UPDATE_JOB, change).return_code
    assert protected_cluster.client.jobs()[job].comment is None


def total_restarts(rows: list[dict]) -> int:
    """Return the total number of restarts in a supervision tree."""
    return sum(row["restarts"] + total_restarts(row["children"]) for row in rows)
