"""A site's job submit hook: what it refuses stays refused, and where it raises that costs the request alone."""

from __future__ import annotations

import pytest

from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.messages import JobDescription
from tests.faults.daemons import Client, Daemons, description
from tests.thorough import thorough_only

HOOK = """
def job_submit(job, partitions, uid):
    if job.name == "odd":
        raise ValueError("what a name")

def job_modify(job, record, partitions, uid):
    if job.comment == "odd":
        raise KeyError("comment")
"""


@thorough_only
def test_a_hook_that_raises_costs_the_request_and_is_told(tmp_path):
    (tmp_path / "job_submit.py").write_text(HOOK)
    with Daemons(tmp_path, job_submit_plugins=["python"]) as cluster:
        cluster.await_node()
        pids = cluster.ask_http("/api/tree")
        for asked in (MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_JOB_WILL_RUN):
            assert (
                "site's job_submit plugin failed" in cluster.client.ask(asked, description("true", name="odd")).err_msg
            )
        held = cluster.client.submit("true", priority=0)
        changed = cluster.client.ask(MessageType.REQUEST_UPDATE_JOB, JobDescription(job_id=held, comment="odd"))
        assert changed.return_code
        cluster.await_end({cluster.client.submit("true")})
        told = "failing     job submit plugins: 'comment' was not found"
        cluster.await_that("it is told", lambda: told in cluster.run("status").stdout)
        assert restarted(cluster.ask_http("/api/tree")) == restarted(pids)


KEEPER = """
def job_submit(job, partitions, uid):
    pass

def job_modify(job, record, partitions, uid):
    if record is not None and record.name == "kept":
        return "it stays as it is"
"""
USER = 65534


@pytest.fixture(scope="module")
def keeper(tmp_path_factory):
    """A cluster whose site has its users leave jobs of a name alone."""
    place = tmp_path_factory.mktemp("keeper")
    (place / "job_submit.py").write_text(KEEPER)
    with Daemons(place, job_submit_plugins=["python"]) as cluster:
        yield cluster


@pytest.mark.parametrize("name", ["{}", "0000000000{}", "{}_4294967294", "+{}"])
def test_a_user_changes_no_job_that_the_hook_keeps_whatever_he_calls_it(keeper, name):
    user = Client(keeper.address, Signer(keeper.signer.key, USER, USER))
    job = user.submit("true", priority=0, name="kept", user_id=USER, group_id=USER)
    change = JobDescription(job_id_str=name.format(job), comment="changed")
    assert user.ask(MessageType.REQUEST_UPDATE_JOB, change).return_code
    assert keeper.client.jobs()[job].comment is None


def restarted(rows: list[dict]) -> int:
    """How often processes of a tree were started anew."""
    return sum(row["restarts"] + restarted(row["children"]) for row in rows)
