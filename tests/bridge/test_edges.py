"""A value at the edge of what is taken from one user breaks nothing for the others."""

import pytest

from flurm.accounting import completion
from flurm.accounting.chronicle import census
from flurm.api.records import job_infos
from flurm.bridge.shown.resources import memory_text
from flurm.client import texts
from flurm.core.effects import Done, Submitted
from flurm.core.records.enums import Refusal
from flurm.core.records.tables import put
from flurm.net.persistent import TurnedDown
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import NO_VAL, DbdMessageType
from protocol.constants import MessageType as M
from protocol.versions import NEWEST, OLDEST
from tests.accounting.ledger import Ledger
from tests.bridge.sent import ask, description
from tests.core.world import ALICE, BOB
from tests.scheduling.site import Site

MOST_16, MOST_32, MOST_64 = (1 << 16) - 3, (1 << 32) - 3, (1 << 63) - 1
LISTINGS = {
    M.REQUEST_JOB_INFO: wire.JobInfoRequest(show_flags=3),
    M.REQUEST_PRIORITY_FACTORS: wire.PriorityFactorsRequest(),
    M.REQUEST_SHARE_INFO: wire.SharesRequest(),
    M.REQUEST_ASSOC_MGR_INFO: wire.AssocMgrInfoRequest(flags=7),
}
WEIGHTS = "PriorityType=priority/multifactor", "PriorityWeightJobSize=1000"


def tell_everybody(site):
    """Clients, the accounting daemon, and JobCompType once the jobs are cancelled. Raises where that fails."""
    for version in (OLDEST, NEWEST):
        context = site.context(BOB)
        context.version = version
        answers = [ask(kind, request, context) for kind, request in LISTINGS.items()]
        for kind, body in (*answers, *census(site.cluster, site.now_s)):
            assert b"cannot be shown" not in (body if isinstance(body, bytes) else encode_body(kind, body, version))
    for job_id in site.cluster.jobs:
        site.cancel(job_id)
        completion.line(completion.with_names(completion.facts_of(site.cluster, site.job(job_id))))


def update(site, job_id, **fields):
    return site.ask(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job_id), **fields), ALICE)


@pytest.mark.parametrize(
    "fields",
    [
        {"array_inx": "0-3%4294967296"},
        {"array_inx": "0-3%9999999999"},
        {"begin_time": MOST_64},
        {"begin_time": 253_402_300_800 + 86_400},
        {"begin_time": -MOST_64},
        {"time_limit": MOST_32, "deadline": MOST_64},
        {"nice": MOST_32},
    ],
    ids=str,
)
def test_a_job_at_an_edge_can_be_told_of(fields):
    site = Site(*WEIGHTS)
    assert isinstance(site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(**fields)), Submitted)
    site.wait()
    tell_everybody(site)


@pytest.mark.parametrize(
    "fields",
    [
        {"begin_time": MOST_64},
        {"num_tasks": MOST_32, "cpus_per_task": MOST_16},
        {"pn_min_memory": MOST_64},
    ],
    ids=str,
)
def test_a_job_that_is_moved_to_an_edge_can_be_told_of(fields):
    site = Site(*WEIGHTS)
    assert update(site, site.submit(), **fields) == Done()
    site.wait()
    tell_everybody(site)


def test_a_time_beyond_the_calendar_is_unknown_to_commands():
    assert texts.moment(MOST_64) == texts.moment(-MOST_64) == "Unknown"


def test_the_dearest_jobs_can_be_told_of():
    site = Site("PartitionName=dear Nodes=ALL TRESBillingWeights=Mem=999999999999K")
    for _ in range(4):
        site.run(partition="dear", minutes=MOST_32, memory_per_node_mib=500)
    tell_everybody(site)


def test_a_change_of_what_the_batch_host_needs_has_to_be_an_expression():
    site = Site()
    assert update(site, site.submit(), batch_features="a b").code is Refusal.BATCH_CONSTRAINT


@pytest.mark.parametrize("field", ["prefer", "batch_features"])
def test_a_wish_that_the_first_release_took_unread_keeps_no_job_from_starting(field):
    site = Site()
    odd, other = site.submit(), site.submit(user=BOB)
    site.cluster = put(site.cluster, site.job(odd).with_(spec=site.job(odd).spec.with_(**{field: "a b"})))
    site.wait()
    assert site.states(odd, other) == "RUNNING RUNNING"


def test_counts_that_follow_from_a_change_stay_what_clients_and_siblings_can_be_told():
    site = Site()
    job_id = site.submit(min_nodes=100_000, max_nodes=100_000, num_tasks=None)
    assert update(site, job_id, ntasks_per_node=MOST_16, cpus_per_task=2) == Done()
    assert site.job(job_id).spec.num_tasks == site.job(job_id).spec.min_cpus == MOST_32
    tell_everybody(site)


@pytest.mark.parametrize("mib", [500, 1536, 1 << 30, 1 << 40, 1 << 62])
def test_python_programs_can_read_any_memory_that_a_job_asks_for(mib):
    (info,) = job_infos(wire.JobInfo(tres_req_str=f"cpu=1,mem={memory_text(mib)}"))
    assert info.mem_mib == mib


def test_a_comment_in_the_history_is_no_longer_than_one_of_a_job(tmp_path):
    ledger = Ledger(tmp_path)
    ledger.run()

    def comment(text):
        change = wire.DbdModifyJob(wire.DbJobCond(usage_start=1), wire.DbJob(derived_ec=NO_VAL, derived_es=text))
        return ledger.client(ALICE)(DbdMessageType.DBD_MODIFY_JOB, change)

    assert comment("x" * 1024)
    with pytest.raises(TurnedDown, match="1024 characters"):
        comment("x" * 1025)
    ledger.close()
