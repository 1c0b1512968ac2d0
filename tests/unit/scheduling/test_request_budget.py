"""Expressions in users' requests cause bounded work."""

import tracemalloc

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.select import features, node_names
from flurm.sched.queue import PendingQueue
from protocol import messages as wire
from protocol.constants import MessageType as M
from protocol.errno import Errno
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite

REASON = "request exceeds the scheduling budget"


def nested_constraint(depth):
    return "[a|b|c]&[b|c|d]&[a|" * depth + "a" + "]" * depth


def bracket_constraint(count):
    """Return a constraint with 2**count alternatives. The budget suffices for one job with 12 brackets."""
    return "&".join(f"[a|x{number}]" for number in range(count))


def site_with_features(*lines):
    feature_list = ",".join(f"x{number}" for number in range(20))
    return SchedulingSite(f"NodeName=f[1-2] CPUs=2 RealMemory=1000 Features=a,b,c,d,{feature_list}", *lines)


def submit_unchecked(site, constraint):
    """Return a job whose constraint was set without the leader's checks, as earlier releases did."""
    job_id = site.submit()
    assert site.execute(c.UpdateJob(ALICE, Target(job_id), {"features": constraint}, now_s=site.now_s)) == Done()
    return job_id


def is_over_budget(reply):
    return isinstance(reply, Rejected) and REASON in (reply.text or "")


def test_nested_brackets_are_expanded_once(monkeypatch):
    calls, choices = [], features._expand_brackets
    monkeypatch.setattr(features, "_expand_brackets", lambda tree: calls.append(tree) or choices(tree))
    assert len(features.variants.__wrapped__(nested_constraint(4))) == 64
    assert len(calls) < len(nested_constraint(4))


@pytest.mark.parametrize("msg_type", [M.REQUEST_SUBMIT_BATCH_JOB, M.REQUEST_JOB_WILL_RUN])
@pytest.mark.parametrize(
    "fields",
    [
        {"features": bracket_constraint(13)},
        {"prefer": bracket_constraint(13)},
        {"features": bracket_constraint(6), "min_nodes": 1, "max_nodes": 999, "job_size_str": "1-999:2"},
        {"features": bracket_constraint(6), "reservation": ",".join("r" * 500)},
        {"features": bracket_constraint(8), "licenses": "|".join(f"lic:{number + 1}" for number in range(60))},
    ],
    ids=["constraint", "prefer", "node counts", "reservations", "licenses"],
)
def test_request_over_budget_is_rejected(msg_type, fields):
    site = site_with_features("Licenses=lic:100")
    site.reserve(nodes="f1")
    assert is_over_budget(site.send_rpc(msg_type, make_job_description(**fields)))


def test_components_of_a_heterogeneous_job_share_one_budget():
    site, components = site_with_features(), [make_job_description(features=bracket_constraint(12)) for _ in range(2)]
    assert isinstance(site.send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, components[0]), Submitted)
    assert is_over_budget(site.send_rpc(M.REQUEST_SUBMIT_BATCH_HET_JOB, wire.JobDescriptionList(components)))


def test_update_over_budget_is_rejected():
    site = site_with_features()
    update = wire.JobDescription(job_id=site.submit(), features=nested_constraint(9))
    assert is_over_budget(site.send_rpc(M.REQUEST_UPDATE_JOB, update))


def test_one_alternative_per_rack_is_free():
    site = SchedulingSite(
        *(f"NodeName=r{rack}n[1-16] CPUs=2 RealMemory=1000 Features=rack{rack}" for rack in range(100))
    )
    any_rack = "[" + "|".join(f"rack{rack}" for rack in range(100)) + "]"
    jobs = tuple(site.submit(features=any_rack) for _ in range(100))
    assert PendingQueue(site.cluster, site.now_s).order == jobs


def test_stored_job_over_budget_is_held_with_advice():
    site = site_with_features()
    job_id = submit_unchecked(site, nested_constraint(9))
    queue = PendingQueue(site.cluster, site.now_s)
    assert queue.order == ()
    site.execute(c.ApplyPlan(pending_updates=tuple(queue.over_budget.pending_updates(site.cluster)), now_s=site.now_s))
    assert f"is held ({REASON}): simplify" in site.explain(job_id)


def test_hold_is_dropped_if_the_job_was_updated_meanwhile():
    site = site_with_features()
    job_id = submit_unchecked(site, nested_constraint(9))
    updates = tuple(PendingQueue(site.cluster, site.now_s).over_budget.pending_updates(site.cluster))
    site.send_rpc(M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, features="a"))
    site.execute(c.ApplyPlan(pending_updates=updates, now_s=site.now_s))
    site.wait()
    assert site.states(job_id) == "RUNNING"


def test_expensive_jobs_of_one_user_share_one_budget():
    site = site_with_features()
    first, second, bobs_job = (site.submit(features=bracket_constraint(12), user=user) for user in (ALICE, ALICE, BOB))
    plain = site.submit()
    queue = PendingQueue(site.cluster, site.now_s)
    assert queue.order == (first, bobs_job, plain)
    site.execute(c.KillJob(ALICE, Target(first), now_s=site.now_s))
    assert queue.advance(site.cluster, site.now_s).order == (second, bobs_job, plain)


def test_oversized_node_list_is_rejected_before_it_is_expanded():
    tracemalloc.start()
    try:
        with pytest.raises(node_names.NodeListError):
            node_names.expand("n" + "[1-65536]" * 10)
        assert tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("msg_type", "record"),
    [
        (M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(exc_nodes="n[1-70000]")),
        (M.REQUEST_KILL_JOBS, wire.KillJobs(nodelist="n[1-70000]")),
        (M.REQUEST_TRIGGER_SET, wire.TriggerMessage([wire.Trigger(trigger_array_res_id="n[1-60000]")])),
    ],
    ids=["sbatch", "scancel", "strigger"],
)
def test_huge_host_list_is_rejected(msg_type, record):
    assert SchedulingSite("SlurmctldParameters=allow_user_triggers").send_rpc(msg_type, record) == Rejected(
        Refusal.INVALID_NODE_NAME
    )


def test_huge_host_list_is_not_expanded_for_a_client():
    _, reply = SchedulingSite().send_rpc(M.REQUEST_HOSTLIST_EXPANSION, wire.HostlistExpansionRequest("n[1-70000]"))
    assert reply == wire.ReturnCode(Errno.ESLURM_INVALID_NODE_NAME)


@pytest.mark.parametrize("fields", [{"exc_nodes": "n" * 300 + "[1-65536]"}, {"features": "a|" * 3000}])
def test_step_with_expensive_expressions_is_rejected(fields):
    site = site_with_features()
    request = wire.StepCreateRequest(step_id=wire.StepId(job_id=site.run()), **fields)
    assert site.send_rpc(M.REQUEST_JOB_STEP_CREATE, request) == Rejected(Refusal.PATHNAME_TOO_LONG)


def test_job_ids_of_one_request_have_bounded_bitmaps(monkeypatch):
    monkeypatch.setattr("flurm.bridge.jobs.control._MAX_TARGET_BITS", 2500)
    request = wire.KillJobs(jobs_array=["1_1000", "2_1000", "3_1000"])
    assert SchedulingSite().send_rpc(M.REQUEST_KILL_JOBS, request) == Rejected(Refusal.INVALID_JOB_ID)
