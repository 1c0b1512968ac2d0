"""An extreme value accepted from one user must not break anything for other users."""

import pytest

from flurm.accounting import jobcomp
from flurm.accounting.events import full_state_events
from flurm.api.records import job_infos
from flurm.bridge.info.resources import format_tres_memory
from flurm.client import formatting
from flurm.core.effects import Done, Submitted
from flurm.core.records.enums import Refusal
from flurm.core.records.tables import put_job
from flurm.net.persistent import PersistentRpcError
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import NO_VAL, DbdMessageType
from protocol.constants import MessageType as M
from protocol.versions import NEWEST, OLDEST
from tests.support.accounting.harness import AccountingHarness
from tests.support.bridge.request_helpers import dispatch_request, make_job_description
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite

MAX_16, MAX_32, MAX_64 = (1 << 16) - 3, (1 << 32) - 3, (1 << 63) - 1
LISTINGS = {
    M.REQUEST_JOB_INFO: wire.JobInfoRequest(show_flags=3),
    M.REQUEST_PRIORITY_FACTORS: wire.PriorityFactorsRequest(),
    M.REQUEST_SHARE_INFO: wire.SharesRequest(),
    M.REQUEST_ASSOC_MGR_INFO: wire.AssocMgrInfoRequest(flags=7),
}
WEIGHTS = "PriorityType=priority/multifactor", "PriorityWeightJobSize=1000"


def assert_jobs_reportable(site):
    """Check that all jobs can be encoded for clients, for accounting and, once cancelled, for JobCompType."""
    for version in (OLDEST, NEWEST):
        context = site.context(BOB)
        context.version = version
        responses = [dispatch_request(msg_type, request, context) for msg_type, request in LISTINGS.items()]
        for msg_type, body in (*responses, *full_state_events(site.cluster, site.now_s)):
            assert b"cannot be shown" not in (body if isinstance(body, bytes) else encode_body(msg_type, body, version))
    for job_id in site.cluster.jobs:
        site.cancel(job_id)
        jobcomp.format_filetxt_line(
            jobcomp.with_owner_names(jobcomp.collect_jobcomp_fields(site.cluster, site.job(job_id)))
        )


def update(site, job_id, **fields):
    return site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job_id), **fields), ALICE)


@pytest.mark.parametrize(
    "fields",
    [
        {"array_inx": "0-3%4294967296"},
        {"array_inx": "0-3%9999999999"},
        {"begin_time": MAX_64},
        {"begin_time": 253_402_300_800 + 86_400},
        {"begin_time": -MAX_64},
        {"time_limit": MAX_32, "deadline": MAX_64},
        {"nice": MAX_32},
    ],
    ids=str,
)
def test_job_submitted_with_extreme_value_is_reportable(fields):
    site = SchedulingSite(*WEIGHTS)
    assert isinstance(site.send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(**fields)), Submitted)
    site.wait()
    assert_jobs_reportable(site)


@pytest.mark.parametrize(
    "fields",
    [
        {"begin_time": MAX_64},
        {"num_tasks": MAX_32, "cpus_per_task": MAX_16},
        {"pn_min_memory": MAX_64},
    ],
    ids=str,
)
def test_job_updated_to_extreme_value_is_reportable(fields):
    site = SchedulingSite(*WEIGHTS)
    assert update(site, site.submit(), **fields) == Done()
    site.wait()
    assert_jobs_reportable(site)


def test_out_of_range_timestamp_is_shown_as_unknown():
    assert formatting.format_time(MAX_64) == formatting.format_time(-MAX_64) == "Unknown"


def test_jobs_with_huge_billing_are_reportable():
    site = SchedulingSite("PartitionName=dear Nodes=ALL TRESBillingWeights=Mem=999999999999K")
    for _ in range(4):
        site.run(partition="dear", minutes=MAX_32, memory_per_node_mib=500)
    assert_jobs_reportable(site)


def test_update_rejects_invalid_batch_features_expression():
    site = SchedulingSite()
    assert update(site, site.submit(), batch_features="a b").code is Refusal.BATCH_CONSTRAINT


@pytest.mark.parametrize("field", ["prefer", "batch_features"])
def test_invalid_expression_stored_by_first_release_blocks_no_job(field):
    site = SchedulingSite()
    invalid_job, other_job = site.submit(), site.submit(user=BOB)
    site.cluster = put_job(
        site.cluster, site.job(invalid_job).with_(spec=site.job(invalid_job).spec.with_(**{field: "a b"}))
    )
    site.wait()
    assert site.states(invalid_job, other_job) == "RUNNING RUNNING"


def test_derived_counts_are_capped_to_wire_range():
    site = SchedulingSite()
    job_id = site.submit(min_nodes=100_000, max_nodes=100_000, num_tasks=None)
    assert update(site, job_id, ntasks_per_node=MAX_16, cpus_per_task=2) == Done()
    assert site.job(job_id).spec.num_tasks == site.job(job_id).spec.min_cpus == MAX_32
    assert_jobs_reportable(site)


@pytest.mark.parametrize("mib", [500, 1536, 1 << 30, 1 << 40, 1 << 62])
def test_python_api_parses_any_requested_memory(mib):
    (info,) = job_infos(wire.JobInfo(tres_req_str=f"cpu=1,mem={format_tres_memory(mib)}"))
    assert info.mem_mib == mib


def test_accounting_comment_has_same_length_limit_as_job_comment(tmp_path):
    ledger = AccountingHarness(tmp_path)
    ledger.run()

    def set_comment(text):
        change = wire.DbdModifyJob(wire.DbJobCond(usage_start=1), wire.DbJob(derived_ec=NO_VAL, derived_es=text))
        return ledger.client(ALICE)(DbdMessageType.DBD_MODIFY_JOB, change)

    assert set_comment("x" * 1024)
    with pytest.raises(PersistentRpcError, match="1024 characters"):
        set_comment("x" * 1025)
    ledger.close()
