"""Something else is committed between the making of a command and its turn."""

import pytest

from flurm.bridge.calls import Call
from flurm.bridge.jobs import control, submission
from flurm.core import commands as c
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.jobs import acceptance, deadlines
from flurm.core.jobs.targets import Target, parse_array
from flurm.core.records import bulk
from flurm.core.records.enums import PartitionState, Reason, Refusal
from flurm.core.records.registry import User
from protocol.messages import JobDescription
from tests.bridge.sent import description
from tests.core.world import ALICE, BOB, code, conditions_of, meant, plan, queue_order
from tests.scheduling.site import Site, spec_of


def planned(site):
    return plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s).command(site.cluster, site.now_s)


def update(site, job, **fields):
    """The command of alice's scontrol update."""
    call = control.update(JobDescription(job_id_str=str(job), **fields), site.context(ALICE))
    assert isinstance(call, Call), call
    return c.decode(c.encode(call.command))


def change(site, job, **fields):
    assert site.do(c.UpdateJob(0, meant(job), fields, now_s=site.now_s)) == Done()


def due_in(site, seconds):
    site.now_s += seconds
    (command,) = deadlines.due(site.cluster, site.now_s).commands(site.now_s)
    return c.decode(c.encode(command))


def test_a_job_that_is_given_more_time_in_its_last_moment_goes_on():
    site = Site()
    saved, other = site.run(), site.run()
    late = due_in(site, 600)
    change(site, saved, time_limit_min=20)
    site.do(late)
    assert site.states(saved, other) == "RUNNING TIMEOUT"


def test_a_job_whose_deadline_is_put_off_in_its_last_moment_stays():
    site = Site()
    saved, other = (site.submit(deadline_s=site.now_s + 700) for _ in range(2))
    late = due_in(site, 101)
    change(site, saved, deadline_s=site.now_s + 7000)
    site.do(late)
    assert site.states(saved, other) == "PENDING DEADLINE"


def test_an_array_of_which_a_task_is_requeued_in_its_last_moment_is_not_forgotten():
    site = Site()
    array = site.run(array=parse_array("0-1"))
    site.cancel(array)
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=300))
    late = due_in(site, 300)
    assert site.do(c.RequeueJob(ALICE, meant(f"{array}_0"), now_s=site.now_s)) == Done()
    site.do(late)
    assert len(site.cluster.jobs) == 2


def test_two_jobs_are_not_made_to_wait_for_each_other_at_once():
    site = Site()
    one, other = site.submit(), site.submit()
    twins = update(site, one, dependency=f"afterok:{other}"), update(site, other, dependency=f"afterok:{one}")
    assert [site.do(each) for each in twins] == [Done(), Rejected(Refusal.CIRCULAR_DEPENDENCY)]


@pytest.mark.parametrize("is_new", [True, False])
def test_a_job_does_not_start_after_a_failure_that_is_forgotten_meanwhile(is_new):
    site = Site()
    failed = site.submit()
    site.cancel(failed)
    if is_new:
        late = submission.command_of(description(dependency=f"afterok:{failed}"), site.context(ALICE))
        assert acceptance.check(site.cluster, late) is None
    else:
        late = update(site, site.submit(), dependency=f"afterok:{failed}")
    site.do(c.PurgeJobs((failed,), now_s=site.now_s))
    assert code(site.do(late)) is Refusal.DEPENDENCY


def test_twin_arrays_do_not_pass_the_most_jobs_together():
    site = Site("MaxJobCount=10")
    twin = c.SubmitJob(spec_of(), array=parse_array("1-6"), now_s=site.now_s)
    assert acceptance.check(site.cluster, twin) is None
    assert isinstance(site.do(twin), Submitted)
    assert code(site.do(twin)) is Refusal.MAX_JOBS


def test_twins_with_long_texts_do_not_pass_the_room_for_them_together(monkeypatch):
    monkeypatch.setattr(bulk, "MOST", 3 * bulk.SMALL)
    site = Site()
    twin = c.SubmitJob(spec_of(admin_comment="x" * 2 * bulk.SMALL), now_s=site.now_s)
    assert isinstance(site.do(twin), Submitted)
    assert code(site.do(twin)) is Refusal.MAX_JOBS


def test_who_gets_the_right_to_a_job_meanwhile_does_not_pass_the_plugins_by():
    site = Site("JobSubmitPlugins=logging")
    unseen_by_plugins = JobDescription(job_id=site.submit(), comment="x")
    assert control.update(unseen_by_plugins, site.context(BOB)) == Rejected(Refusal.USER_ID_MISSING)


@pytest.mark.parametrize(
    "fields", [{"state": PartitionState.DOWN}, {"changes": {"nodes": "n2"}}, {"changes": {"root_only": True}}]
)
def test_no_job_starts_by_a_plan_for_a_partition_as_it_was(fields):
    site = Site()
    job = site.submit()
    late = planned(site)
    assert site.do(c.UpdatePartition(0, "debug", now_s=site.now_s, **fields)) == Done()
    site.do(late)
    assert site.states(job) == "PENDING"


@pytest.mark.parametrize(
    ("fields", "state"),
    [({"limits": {"max_jobs": 0}}, "PENDING"), ({"deleted": True}, "PENDING"), (None, "RUNNING")],
)
def test_no_job_starts_by_a_plan_for_accounts_as_they_were_but_new_users_delay_none(fields, state):
    site = Site("AccountingStorageEnforce=limits")
    job = site.submit()
    late, registry = planned(site), site.cluster.registry
    row = registry.association("here", "physics", "alice").with_(**fields) if fields else User("carol", 1003)
    site.do(c.ChangeRegistry(registry.version, (row,), now_s=site.now_s))
    site.do(late)
    assert site.states(job) == state


def test_tasks_with_their_own_records_heed_a_throttle_that_is_set_meanwhile():
    site = Site()
    array = site.submit(array=parse_array("0-2"))
    change(site, f"{array}_[0-1]", nice=1)
    late = planned(site)
    site.do(update(site, array, array_inx="1"))
    site.do(late)
    site.wait()
    assert len(site.cluster.active) == 1


def put_off(site, job, reason):
    if reason is Reason.BEGIN_TIME:
        return change(site, job, begin_s=site.now_s + 60)
    return site.do(c.UpdateJob(0, Target(job), dependencies=conditions_of(f"afterany:{job - 1}"), now_s=site.now_s))


@pytest.mark.parametrize("reason", [Reason.BEGIN_TIME, Reason.DEPENDENCY])
def test_a_job_that_is_put_off_meanwhile_is_not_told_that_it_waits_for_resources(reason):
    site = Site()
    site.run(4)
    job = site.submit()
    late = planned(site)
    put_off(site, job, reason)
    site.do(late)
    assert late.outlooks
    assert site.job(job).reason is reason


@pytest.mark.parametrize("reason", [Reason.BEGIN_TIME, Reason.DEPENDENCY])
def test_nobody_gives_way_to_a_job_that_is_put_off_meanwhile(reason):
    site = Site("PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", "PartitionName=hi Nodes=ALL PriorityTier=2")
    victim, heir = site.run(4), site.submit(partition="hi")
    late = planned(site)
    put_off(site, heir, reason)
    site.do(late)
    assert late.preemptions
    assert site.states(victim) == "RUNNING"


def test_a_job_runs_though_the_node_that_it_excludes_is_deleted():
    site = Site()
    assert site.submit(excluded_nodes="n3") is Refusal.INVALID_NODE_NAME
    job = site.submit(excluded_nodes="n2")
    assert site.do(c.DeleteNodes(0, "n2", now_s=site.now_s)) == Done()
    site.wait()
    assert site.states(job) == "RUNNING"
