"""Tests for races in which the state changes between building a command and applying it."""

import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.jobs import control, submission
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.jobs import timers, validation
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records import text_budget
from flurm.core.records.enums import PartitionState, Reason, Refusal
from flurm.core.records.registry import User
from protocol.messages import JobDescription
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.world import (
    ALICE,
    BOB,
    parse_dependency_option,
    parse_job_target,
    plan,
    queue_order,
    rejection_code,
)
from tests.support.scheduling.site import SchedulingSite, make_spec


def plan_command(site):
    return plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s).command(site.cluster, site.now_s)


def update_command(site, job, **fields):
    """Build the command for an `scontrol update` by Alice, without applying it."""
    call = control.update(JobDescription(job_id_str=str(job), **fields), site.context(ALICE))
    assert isinstance(call, ManagerCall), call
    return c.decode(c.encode(call.command))


def update_as_root(site, job, **fields):
    assert site.execute(c.UpdateJob(0, parse_job_target(job), fields, now_s=site.now_s)) == Done()


def advance_to_due_command(site, seconds):
    """Advance the clock and return the one command that is due, without applying it."""
    site.now_s += seconds
    (command,) = timers.find_due_work(site.cluster, site.now_s).commands(site.now_s)
    return c.decode(c.encode(command))


def test_stale_timeout_spares_extended_job():
    site = SchedulingSite()
    extended, other = site.run(), site.run()
    stale = advance_to_due_command(site, 600)
    update_as_root(site, extended, time_limit_min=20)
    site.execute(stale)
    assert site.states(extended, other) == "RUNNING TIMEOUT"


def test_stale_deadline_expiry_spares_extended_job():
    site = SchedulingSite()
    extended, other = (site.submit(deadline_s=site.now_s + 700) for _ in range(2))
    stale = advance_to_due_command(site, 101)
    update_as_root(site, extended, deadline_s=site.now_s + 7000)
    site.execute(stale)
    assert site.states(extended, other) == "PENDING DEADLINE"


def test_stale_purge_spares_array_with_requeued_task():
    site = SchedulingSite()
    array = site.run(array=parse_array("0-1"))
    site.cancel(array)
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=300))
    stale = advance_to_due_command(site, 300)
    assert site.execute(c.RequeueJob(ALICE, parse_job_target(f"{array}_0"), now_s=site.now_s)) == Done()
    site.execute(stale)
    assert len(site.cluster.jobs) == 2


def test_concurrent_updates_cannot_create_dependency_cycle():
    site = SchedulingSite()
    first, second = site.submit(), site.submit()
    updates = (
        update_command(site, first, dependency=f"afterok:{second}"),
        update_command(site, second, dependency=f"afterok:{first}"),
    )
    assert [site.execute(command) for command in updates] == [Done(), Rejected(Refusal.CIRCULAR_DEPENDENCY)]


@pytest.mark.parametrize("is_new", [True, False])
def test_dependency_on_concurrently_purged_job_is_rejected(is_new):
    site = SchedulingSite()
    failed = site.submit()
    site.cancel(failed)
    if is_new:
        stale = submission.build_batch_submit(make_job_description(dependency=f"afterok:{failed}"), site.context(ALICE))
        assert validation.validate_submission(site.cluster, stale) is None
    else:
        stale = update_command(site, site.submit(), dependency=f"afterok:{failed}")
    site.execute(c.PurgeJobs((failed,), now_s=site.now_s))
    assert rejection_code(site.execute(stale)) is Refusal.DEPENDENCY


def test_concurrent_arrays_cannot_exceed_max_job_count():
    site = SchedulingSite("MaxJobCount=10")
    command = c.SubmitJob(make_spec(), array=parse_array("1-6"), now_s=site.now_s)
    assert validation.validate_submission(site.cluster, command) is None
    assert isinstance(site.execute(command), Submitted)
    assert rejection_code(site.execute(command)) is Refusal.MAX_JOBS


def test_concurrent_large_jobs_cannot_exceed_memory_limit(monkeypatch):
    monkeypatch.setattr(text_budget, "MAX_TOTAL_CHARS", 3 * text_budget.MAX_UNCOUNTED_CHARS)
    site = SchedulingSite()
    command = c.SubmitJob(make_spec(admin_comment="x" * 2 * text_budget.MAX_UNCOUNTED_CHARS), now_s=site.now_s)
    assert isinstance(site.execute(command), Submitted)
    assert rejection_code(site.execute(command)) is Refusal.MAX_JOBS


def test_unauthorized_update_is_rejected_before_it_can_bypass_plugins():
    site = SchedulingSite("JobSubmitPlugins=logging")
    unseen_by_plugins = JobDescription(job_id=site.submit(), comment="x")
    assert control.update(unseen_by_plugins, site.context(BOB)) == Rejected(Refusal.USER_ID_MISSING)


@pytest.mark.parametrize(
    "fields", [{"state": PartitionState.DOWN}, {"changes": {"nodes": "n2"}}, {"changes": {"root_only": True}}]
)
def test_partition_change_invalidates_plan(fields):
    site = SchedulingSite()
    job = site.submit()
    stale = plan_command(site)
    assert site.execute(c.UpdatePartition(0, "debug", now_s=site.now_s, **fields)) == Done()
    site.execute(stale)
    assert site.states(job) == "PENDING"


@pytest.mark.parametrize(
    ("fields", "state"),
    [({"limits": {"max_jobs": 0}}, "PENDING"), ({"deleted": True}, "PENDING"), (None, "RUNNING")],
)
def test_association_change_invalidates_plan_but_new_user_does_not(fields, state):
    site = SchedulingSite("AccountingStorageEnforce=limits")
    job = site.submit()
    stale, registry = plan_command(site), site.cluster.registry
    row = registry.association("here", "physics", "alice").with_(**fields) if fields else User("carol", 1003)
    site.execute(c.ChangeRegistry(registry.version, (row,), now_s=site.now_s))
    site.execute(stale)
    assert site.states(job) == state


def test_stale_plan_respects_new_array_throttle():
    site = SchedulingSite()
    array = site.submit(array=parse_array("0-2"))
    update_as_root(site, f"{array}_[0-1]", nice=1)
    stale = plan_command(site)
    site.execute(update_command(site, array, array_inx="1"))
    site.execute(stale)
    site.wait()
    assert len(site.cluster.active) == 1


def defer_job(site, job, reason):
    """Make a job ineligible through a begin time or a dependency, depending on `reason`."""
    if reason is Reason.BEGIN_TIME:
        return update_as_root(site, job, begin_s=site.now_s + 60)
    return site.execute(
        c.UpdateJob(0, Target(job), dependencies=parse_dependency_option(f"afterany:{job - 1}"), now_s=site.now_s)
    )


@pytest.mark.parametrize("reason", [Reason.BEGIN_TIME, Reason.DEPENDENCY])
def test_stale_plan_does_not_overwrite_reason_of_deferred_job(reason):
    site = SchedulingSite()
    site.run(4)
    job = site.submit()
    stale = plan_command(site)
    defer_job(site, job, reason)
    site.execute(stale)
    assert stale.pending_updates
    assert site.job(job).reason is reason


@pytest.mark.parametrize("reason", [Reason.BEGIN_TIME, Reason.DEPENDENCY])
def test_stale_plan_does_not_preempt_for_deferred_job(reason):
    site = SchedulingSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", "PartitionName=hi Nodes=ALL PriorityTier=2"
    )
    victim, preemptor = site.run(4), site.submit(partition="hi")
    stale = plan_command(site)
    defer_job(site, preemptor, reason)
    site.execute(stale)
    assert stale.preemptions
    assert site.states(victim) == "RUNNING"


def test_job_runs_after_excluded_node_is_deleted():
    site = SchedulingSite()
    assert site.submit(excluded_nodes="n3") is Refusal.INVALID_NODE_NAME
    job = site.submit(excluded_nodes="n2")
    assert site.execute(c.DeleteNodes(0, "n2", now_s=site.now_s)) == Done()
    site.wait()
    assert site.states(job) == "RUNNING"
