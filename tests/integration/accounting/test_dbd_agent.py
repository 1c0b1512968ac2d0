"""Tests of the agent that sends a controller's accounting events to slurmdbd or flurmdbd."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from flurm.accounting.db_index_lookup import fetch_db_index_map
from flurm.accounting.events.jobs import make_db_index
from flurm.controller.accounting.dbd_agent import DbdAgent
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job, JobSpec
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_nested import NestedMessage, pack_messages, unpack_messages
from protocol.versions import NEWEST
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only


def test_unencodable_event_does_not_block_others():
    sent = []

    def fake_request(kind, body):
        if kind != Dbd.DBD_SEND_MULT_MSG:
            return None
        sent.extend(message.record.job_id for message in unpack_messages(body, NEWEST))
        return pack_messages([NestedMessage(Dbd.DBD_ID_RC, w.DbdIdRc())] * len(body.items), NEWEST)

    events = [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=n, priority=1 << 40 if n == 2 else 1)) for n in (1, 2, 3)]
    with capture_logs() as logs:
        DbdAgent._send(SimpleNamespace(_db_index_map={}), SimpleNamespace(version=NEWEST, ask=fake_request), events)
    assert sent == [1, 3]
    assert [entry["job"] for entry in logs if entry["event"] == "accounting record cannot be encoded; dropping it"] == [
        2
    ]


def test_inherited_shrunk_job_keeps_db_index_of_each_record():
    def fake_request(_, cond):
        rows = [w.DbJob(jobid=7, submit=200, db_index=22)]
        if [step.step_id.job_id for step in cond.step_list or ()] == [7]:
            rows.append(w.DbJob(jobid=7, submit=100, db_index=11))
        return SimpleNamespace(items=rows)

    shrunk = Job(7, JobSpec(), state=JobState.RUNNING, start_s=100, queued_s=200, allocation=Allocation(()))
    assert fetch_db_index_map(fake_request, "c", [shrunk, Job(8, JobSpec())]) == {
        make_db_index(7, 100): 11,
        make_db_index(7, 200): 22,
    }


@thorough_only
def test_node_stays_drained_in_slurmdbd_history_when_cluster_grows():
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    has_open_event = "sacctmgr -nP list event format=end,nodename,reason,clusternodes | grep -q '^Unknown|{}'"
    with AccountingSandbox(
        Deployment("slurmdbd", "mariadb", "flurm"), conf=("MaxNodeCount=9",), nodes=("n1",)
    ) as sandbox:
        sandbox.check_output("scontrol update node=n1 state=drain reason=fan")
        sandbox.wait_until(has_open_event.format("n1|fan"))
        sandbox.check_output("scontrol create nodename=more state=cloud")
        sandbox.wait_until(has_open_event.format("|.*more"))
        sandbox.wait_until(has_open_event.format("n1|fan"), timeout_s=20)
