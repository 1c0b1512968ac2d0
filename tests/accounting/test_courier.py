"""Three controllers that report to a daemon."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from actors.accounting.courier import Courier
from flurm.accounting.chronicle.jobs import index_of
from flurm.accounting.inherited import record_numbers
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Allocation, Job, JobSpec
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.nested import Message, pack_messages, unpack_messages
from protocol.versions import NEWEST
from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only


def test_a_report_that_the_wire_cannot_hold_keeps_no_other_waiting():
    sent = []

    def ask(kind, body):
        if kind != Dbd.DBD_SEND_MULT_MSG:
            return None
        sent.extend(each.record.job_id for each in unpack_messages(body, NEWEST))
        return pack_messages([Message(Dbd.DBD_ID_RC, w.DbdIdRc())] * len(body.items), NEWEST)

    told = [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=n, priority=1 << 40 if n == 2 else 1)) for n in (1, 2, 3)]
    with capture_logs() as said:
        Courier._send(SimpleNamespace(_inherited={}), SimpleNamespace(version=NEWEST, ask=ask), told)
    assert sent == [1, 3]
    assert [each["job"] for each in said if each["event"] == "accounting record cannot be encoded; dropping it"] == [2]


def test_steps_of_a_job_that_has_shrunk_under_another_controller_end_in_its_earlier_record():
    def ask(_, cond):
        rows = [w.DbJob(jobid=7, submit=200, db_index=22)]
        if [each.step_id.job_id for each in cond.step_list or ()] == [7]:
            rows.append(w.DbJob(jobid=7, submit=100, db_index=11))
        return SimpleNamespace(items=rows)

    shrunk = Job(7, JobSpec(), state=JobState.RUNNING, start_s=100, queued_s=200, allocation=Allocation(()))
    assert record_numbers(ask, "c", [shrunk, Job(8, JobSpec())]) == {index_of(7, 100): 11, index_of(7, 200): 22}


@thorough_only
def test_a_node_stays_out_of_service_in_slurmdbds_history_when_the_cluster_grows():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    lasting = "sacctmgr -nP list event format=end,nodename,reason,clusternodes | grep -q '^Unknown|{}'"
    with Office(Cast("slurmdbd", "mariadb", "flurm"), conf=("MaxNodeCount=9",), nodes=("n1",)) as office:
        office.does("scontrol update node=n1 state=drain reason=fan")
        office.until(lasting.format("n1|fan"))
        office.does("scontrol create nodename=more state=cloud")
        office.until(lasting.format("|.*more"))
        office.until(lasting.format("n1|fan"), timeout_s=20)
