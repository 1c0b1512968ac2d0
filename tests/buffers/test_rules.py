"""The stages of a buffer, as values."""

from __future__ import annotations

import random

import pytest

from flurm.bridge import configure
from flurm.bridge.context import Context, HostNames
from flurm.bridge.importing.buffers import with_buffer
from flurm.bridge.jobs import allocations, queries
from flurm.bridge.shown.jobs import job_info
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import LaunchBatch, RuleFailed
from flurm.core.records.buffers import Pool, Pools
from flurm.core.records.enums import JobFlag, JobState, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put
from flurm.core.records.triggers import Trigger, TriggerKind
from flurm.core.restoring import restored
from flurm.sched.plan import plan
from flurm.sched.planner import Planner
from flurm.sched.policies import Backfill
from flurm.sched.queue import queue_order
from flurm.sched.why import why
from protocol.errno import Errno
from protocol.messages import AllocationInfoRequest
from protocol.versions import NEWEST
from tests.buffers.site import FAST, MIB, Depot
from tests.core.site import configured
from tests.core.world import ALICE, BOB, ROOT, code, on_first_core
from tests.scheduling import site as scheduling
from tests.thorough import THOROUGH

OUT = ["post_run", "data_out", "test_data_out", "job_teardown"]


@pytest.mark.keys("BurstBufferType")
def test_a_job_gets_nodes_after_its_data_are_in_and_is_over_when_they_are_out():
    site = Depot()
    job = site.ask(3)
    assert (site.shown(job), site.used_mib, site.schedule()) == ("staging-in BurstBufferStageIn", 3, [])
    assert site.until(job) == ["setup", "data_in", "test_data_in", "real_size"]
    assert site.schedule() == [job] and site.job(job).flags & JobFlag.CONFIGURING
    site.answer(job, variables=("BUFFER=/fast",))
    assert site.calling(job) == "pre_run" and LaunchBatch(job) not in site.effects
    site.answer(job)
    assert LaunchBatch(job) in site.effects and site.job(job).buffer.variables == ("BUFFER=/fast",)
    site.do(c.BatchEnded(now_s=site.now_s, job_id=job, node="n1", exit_status=0))
    assert site.calling(job) is None and site.job(job).flags & JobFlag.STAGE_OUT
    site.clean(job)
    assert site.shown(job) == "post-run burst_buffer/lua: Stage-out in progress"
    assert site.until(job) == OUT
    assert (site.shown(job), site.used_mib, site.job(job).flags) == ("complete None", 0, JobFlag.NONE)


def test_no_plan_starts_a_job_whose_data_are_not_in():
    site = Depot()
    job = site.ask()
    site.do(c.ApplyPlan((on_first_core(job),), now_s=site.now_s))
    assert site.state(job) is JobState.PENDING


def test_room_goes_by_the_queue_and_nobody_waits_behind_who_has_none():
    site = Depot()
    first = site.ask(6)
    low, high = site.ask(6), site.ask(6)
    site.update(low, nice=100)
    small, plain = site.ask(4), site.submit()
    assert site.schedule() == [plain] and site.calling(small) == "setup"
    assert "is waiting for burst buffer space" in why(site.cluster, site.job(high), {}, site.now_s)
    site.kill(first)
    site.until(first)
    site.schedule()
    assert [site.shown(high), site.shown(low)] == ["staging-in BurstBufferStageIn", "pending BurstBufferResources"]


@pytest.mark.parametrize("asked", [{"hold": True}, {"begin_s": 2000}, {"partition": "off"}, {"time_limit_min": 61}])
def test_a_job_that_could_not_run_takes_no_room(asked):
    site = Depot("PartitionName=off Nodes=ALL State=DOWN")
    assert site.calling(site.ask(**asked)) is None


def test_one_of_its_partitions_is_enough():
    site = Depot("PartitionName=off Nodes=ALL State=DOWN")
    assert site.calling(site.ask(partition="off,debug")) == "setup"


def test_what_the_script_says_is_taken_counts_and_a_buffer_may_turn_out_larger():
    site = Depot(pools=(FAST.with_(unfree=5 * MIB),))
    large, job = site.ask(6), site.ask(2)
    site.until(job, "real_size")
    site.answer(job, size=4 * MIB)
    assert (site.calling(large), site.used_mib, site.cluster.pools.known[0].taken) == (None, 4, 9 * MIB)
    site.after(30)
    site.answer(None, pools=(FAST.with_(unfree=0),))
    site.schedule()
    assert (site.calling(large), site.used_mib) == ("setup", 10)


def test_jobs_wait_for_the_first_word_of_pools_and_a_failure_takes_none_away():
    site = Depot(pools=None)
    job = site.ask()
    assert site.shown(job) == "pending BurstBufferResources"
    site.answer(None, pools=(FAST,))
    site.schedule()
    site.after(30)
    site.answer(None, failure="away")
    assert site.cluster.pools.known == (FAST.with_(used=MIB),)
    site.after(30)
    site.answer(None)
    assert site.cluster.pools.known == (Pool("fast", used=MIB),)


@pytest.mark.parametrize("before", [None, (FAST.with_(unfree=FAST.total),)], ids=["untold", "full"])
def test_a_job_waits_for_room_no_longer_once_the_script_tells_of_it_though_nothing_else_happens(before):
    site, policy = Depot(pools=before), Backfill()
    job = site.ask()
    site.after(30)
    assert not policy.plan(site.cluster, (job,), site.now_s).is_news
    site.answer(None, pools=(FAST,))
    site.do(policy.plan(site.cluster, (job,), site.now_s).command(site.cluster, site.now_s))
    assert site.calling(job) == "setup"


def test_data_are_tested_until_they_are_there_or_the_time_is_up():
    site = Depot(poll_s=10, stage_in_s=15)
    job = site.ask()
    site.until(job, "test_data_in")
    for _ in range(2):
        site.answer(job, is_busy=True)
        site.after(9)
        assert site.calling(job) is None
        site.after(1)
    site.answer(job, is_busy=True)
    assert site.shown(job) == "staging-in burst_buffer/lua: slurm_bb_test_data_in: Poll exceeded time limit"


@pytest.mark.parametrize("tears_down", [False, True])
def test_after_a_failed_stage_in_an_administrator_has_it_begin_anew(tears_down):
    site = Depot(tears_down_failures=tears_down)
    site.cluster = site.cluster.with_(
        triggers=site.cluster.triggers.set(1, Trigger(1, 0, TriggerKind.BURST_BUFFER, "/tell", ROOT))
    )
    job = site.ask()
    site.answer(job, failure="full")
    assert site.cluster.trigger_events.other == TriggerKind.BURST_BUFFER
    assert site.until(job) == ["job_teardown"] * tears_down and site.used_mib == (not tears_down)
    site.update(job, name="other")
    assert site.job(job).reason_text == "burst_buffer/lua: slurm_bb_setup: full"
    assert code(site.update(job, priority=UNLIMITED)) is Refusal.ACCESS_DENIED
    site.update(job, ROOT, priority=UNLIMITED)
    site.until(job)
    site.schedule()
    assert (site.calling(job), site.used_mib) == ("setup", 1)


@pytest.mark.parametrize(("function", "tries"), [("paths", 1), ("pre_run", 4)])
def test_a_job_whose_nodes_cannot_be_made_ready_is_requeued_and_at_last_held(function, tries):
    site = Depot()
    job = site.ask()
    for _ in range(tries):
        assert site.job(job).priority
        site.until(job)
        site.schedule()
        site.until(job, function)
        site.answer(job, failure="no mount")
        site.clean(job)
        assert site.job(job).buffer.in_hurry and site.until(job) == ["job_teardown"]
        site.schedule()
    assert (site.job(job).hold, site.shown(job)) == (
        "admin",
        f"complete burst_buffer/lua: slurm_bb_{function}: no mount",
    )


def test_an_allocation_is_not_granted_before_its_nodes_are_ready_and_is_cancelled_if_they_cannot_be():
    site = Depot()
    job = site.ask(response_port=4000)
    site.until(job)
    assert site.schedule() == [job]
    assert allocations.told(site.cluster, site.job(job), HostNames(), Config())[1].node_list is None
    site.answer(job, failure="no mount")
    assert (site.state(job), site.until(job), site.used_mib) == (JobState.CANCELLED, ["job_teardown"], 0)


def test_who_asks_for_his_allocation_by_himself_gets_it_with_the_variables_of_its_buffer():
    site = Depot()
    site.until(job := site.ask(response_port=4000))
    site.schedule()

    def told():
        context = Context(site.cluster, NEWEST, ALICE, ALICE, site.now_s, site.config)
        return queries.allocation_info(AllocationInfoRequest(job), context)[1]

    assert told().return_code == Errno.ESLURM_JOB_PENDING
    site.answer(job, variables=("BUFFER=/fast",))
    site.answer(job)
    assert told().environment == ["BUFFER=/fast"]


def test_data_that_could_not_be_staged_out_are_kept_until_somebody_decides():
    site = Depot()
    job, other = site.run(), site.run()
    for each in (job, other):
        site.end(each)
        site.until(each, "data_out")
        site.answer(each, failure="quota")
    site.after(86_400)
    assert site.job(job).flags & JobFlag.STAGE_OUT and site.used_mib == 2
    assert (
        code(site.kill(job)) is Refusal.ALREADY_DONE and code(site.kill(job, BOB, hurry=True)) is Refusal.ACCESS_DENIED
    )
    site.kill(job, hurry=True)
    site.requeue(other)
    assert (site.until(job), site.until(other)) == (["job_teardown"], OUT[1:])
    site.after()
    assert job not in site.cluster.jobs


def test_a_requeued_job_is_staged_out_and_then_in_again():
    site = Depot()
    job = site.run()
    site.requeue(job)
    site.clean(job)
    assert site.schedule() == [] and site.until(job) == OUT
    site.schedule()
    assert (site.calling(job), site.job(job).flags) == ("setup", JobFlag.NONE)


@pytest.mark.parametrize("until", ["data_in", None])
def test_a_job_that_waits_in_a_backup_is_staged_in_anew(until):
    site = Depot()
    job = site.ask()
    site.until(job, until)
    site.cluster = snapshot.load(snapshot.dump(restored(site.cluster)))
    assert site.schedule() == []
    site.after()
    assert site.until(job) == ["job_teardown"]
    site.schedule()
    assert (site.calling(job), site.used_mib) == ("setup", 1)


def test_flurm_why_tells_of_each_wait_around_a_buffer():
    site = Depot()

    def said(job):
        return why(site.cluster, site.job(job), {}, site.now_s)

    assert "needs 11 MiB, but burst buffer pool fast has only 10" in said(site.ask(11))
    site.until(job := site.ask())
    site.schedule()
    assert "is waiting for its allocated nodes to be configured" in said(job)
    site.until(job), site.end(job)
    assert "COMPLETED, and its burst buffer data is being staged out" in said(job)
    site.answer(job, failure="quota")
    assert "could not be staged out (burst_buffer/lua: slurm_bb_post_run: quota)" in said(job)


def test_a_buffer_that_cannot_be_torn_down_is_given_up():
    site = Depot()
    job = site.ask()
    site.kill(job)
    for _ in range(3):
        assert site.used_mib == 1
        site.answer(job, failure="busy")
        site.after(10)
    assert (site.used_mib, site.shown(job)) == (0, "complete burst_buffer/lua: teardown: busy")


@pytest.mark.parametrize("asked", [{}, {"array": "1"}])
def test_only_afterburstbuffer_waits_for_the_data(asked):
    site = Depot()
    job = site.run(**asked)
    patient, hasty = (site.submit(dependency=f"{kind}:{job}") for kind in ("afterburstbuffer", "afterok"))
    site.end(job)
    assert site.schedule() == [hasty]
    site.until(job)
    assert site.schedule() == [patient]


@pytest.mark.keys("SchedulerParameters.bb_array_stage_cnt")
def test_a_few_tasks_of_an_array_are_staged_in_at_a_time():
    site = Depot("SchedulerParameters=bb_array_stage_cnt=2")
    array = site.ask(array="1-3")
    first, second = sorted(site.cluster.buffers)
    site.schedule()
    assert (site.used_mib, site.shown(array)) == (2, "pending BurstBufferResources")
    site.until(first)
    assert site.schedule() == [first]
    site.schedule()
    assert [site.job(each).array.task_id for each in (first, second, array)] == [1, 2, 3] and site.used_mib == 3


def test_capacity_is_a_tres():
    site = Depot("AccountingStorageTRES=bb/lua", "PartitionName=paid Nodes=ALL TRESBillingWeights=bb/lua=1024G")
    info = job_info(site.cluster, site.job(job := site.run(3, partition="paid")), NEWEST, 0, str)
    assert (
        info.job_id == job and info.tres_req_str == info.tres_alloc_str == "cpu=1,mem=100M,node=1,billing=3,bb/lua=3M"
    )


def test_a_job_that_a_limit_keeps_back_is_not_staged_in():
    site = scheduling.Site(
        "BurstBufferType=burst_buffer/lua", "AccountingStorageTRES=bb/lua", "AccountingStorageEnforce=limits"
    )
    site.cluster = site.cluster.with_(pools=Pools((FAST,)))
    site.limit("physics", grp_tres={site.cluster.registry.tres["bb/lua"].id: 2})
    large, small = (site.submit(buffer_pool="fast", buffer_bytes=mib * MIB) for mib in (3, 2))
    site.wait()
    assert (site.reason(large), list(site.cluster.buffers)) == ("AssocGrpBB", [small])


def test_without_burst_buffers_those_that_there_are_end_and_no_job_runs_without():
    site = Depot()
    job, waiting = site.run(10), site.ask()
    site.do(configure.command(configured("DefMemPerCPU=100"), now_s=site.now_s, keep_changes=False))
    site.end(job)
    assert site.until(job) == OUT and site.schedule() == []
    assert site.shown(waiting) == "pending BurstBufferResources"


@pytest.mark.parametrize(
    ("state", "stage", "calls"),
    [("RUNNING", "running", OUT), ("COMPLETED", "staging-out", OUT), ("PENDING", "staged-in", ["job_teardown"])],
)
def test_a_buffer_that_slurmctld_has_made_is_seen_to_its_end(state, stage, calls):
    site = Depot(pools=None)
    job = (site.submit if state == "PENDING" else site.start)(burst_buffer="#BB_LUA capacity=2M pool=fast")
    if state == "COMPLETED":
        site.end(job)
    site.cluster = put(*with_buffer(site.cluster, site.job(job), stage))
    site.answer(None, pools=(FAST,))
    assert site.used_mib == 2
    if state == "RUNNING":
        site.end(job)
    site.after(1)
    assert (site.until(job), site.used_mib) == (calls, 0)


@pytest.mark.parametrize("seed", range(60 if THOROUGH else 3))
def test_whatever_happens_pools_are_counted_rightly_and_every_job_comes_to_its_end(seed):
    chance, site, planner = random.Random(seed), Depot(tears_down_failures=bool(seed % 2), poll_s=1), Planner()

    def step(job, luck):
        if site.calling(job):
            site.answer(job, **chance.choice([{}] * luck + [{"failure": "no"}, {"is_busy": True}][: 2 * (luck < 9)]))
        elif site.job(job).launch == "wanted":
            site.end(job)
        site.clean(job)

    for _ in range(150):
        job = chance.choice([*site.cluster.jobs] or [site.ask()])
        chance.choice(
            [lambda: step(job, 8)] * 12  # noqa: B023
            + [
                lambda: site.ask(chance.randrange(5), array=chance.choice([None, None, "1-2"])),
                lambda: site.kill(job, hurry=chance.random() < 0.5),  # noqa: B023
                lambda: site.requeue(job),  # noqa: B023
                lambda: site.update(job, ROOT, priority=chance.choice([0, UNLIMITED])),  # noqa: B023
                lambda: site.after(1),
            ]
        )()
        assert not any(isinstance(each, RuleFailed) for each in site.effects), site.effects
        order = queue_order(site.cluster, site.now_s)
        assert planner.plan(site.cluster, order, site.now_s).outlooks == plan(site.cluster, order, site.now_s).outlooks
        site.schedule()
        assert site.used_mib * MIB == sum(site.job(each).buffer.size for each in site.cluster.buffers) <= FAST.total
    site.cluster = snapshot.load(snapshot.dump(site.cluster))
    for _ in range(400):
        for job in {*site.cluster.pending, *site.cluster.active, *site.cluster.buffers}:
            step(job, 9)
            site.update(job, ROOT, priority=UNLIMITED)
            if site.state(job).is_finished and site.job(job).buffer.has_failed:
                site.kill(job, hurry=True)
        site.after(1)
        site.schedule()
        if not (site.cluster.pending or site.cluster.active or site.cluster.buffers):
            break
    assert not (site.cluster.pending or site.cluster.buffers or site.used_mib)
