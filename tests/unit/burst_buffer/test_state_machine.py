"""The burst buffer state machine in the pure core, tested without running a script."""

import random

import pytest

from flurm.bridge import configure
from flurm.bridge.context import Context, LocalNameResolver
from flurm.bridge.info.jobs import job_info
from flurm.bridge.jobs import allocations, queries
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import LaunchBatch, RuleFailed
from flurm.core.records.burst_buffer import BufferPool, BufferPools
from flurm.core.records.enums import JobFlag, JobState, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_job
from flurm.core.records.triggers import Trigger, TriggerKind
from flurm.core.restore import prepare_restored_state
from flurm.migrate.convert.burst_buffers import import_buffer
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.sched.plan import plan
from flurm.sched.planner import Planner
from flurm.sched.policies import Backfill
from flurm.sched.queue import queue_order
from protocol.errno import Errno
from protocol.messages import AllocationInfoRequest
from protocol.versions import NEWEST
from tests.support.burst_buffer.virtual_cluster import FAST_POOL, MIB, BurstBufferSite
from tests.support.core.configured_site import load_config
from tests.support.core.world import ALICE, BOB, ROOT, rejection_code, start_on_first_core
from tests.support.scheduling import site as scheduling
from tests.thorough import THOROUGH

STAGE_OUT_CALLS = ["post_run", "data_out", "test_data_out", "job_teardown"]


@pytest.mark.keys("BurstBufferType")
def test_job_starts_after_stage_in_and_completes_after_stage_out():
    site = BurstBufferSite()
    job = site.submit_with_buffer(3)
    assert (site.buffer_status(job), site.used_mib, site.schedule()) == ("staging-in BurstBufferStageIn", 3, [])
    assert site.finish_calls_until(job) == ["setup", "data_in", "test_data_in", "real_size"]
    assert site.schedule() == [job] and site.job(job).flags & JobFlag.CONFIGURING
    site.finish_call(job, variables=("BUFFER=/fast",))
    assert site.running_function(job) == "pre_run" and LaunchBatch(job) not in site.effects
    site.finish_call(job)
    assert LaunchBatch(job) in site.effects and site.job(job).buffer.variables == ("BUFFER=/fast",)
    site.do(c.BatchEnded(now_s=site.now_s, job_id=job, node="n1", exit_status=0))
    assert site.running_function(job) is None and site.job(job).flags & JobFlag.STAGE_OUT
    site.finish_epilogs(job)
    assert site.buffer_status(job) == "post-run burst_buffer/lua: Stage-out in progress"
    assert site.finish_calls_until(job) == STAGE_OUT_CALLS
    assert (site.buffer_status(job), site.used_mib, site.job(job).flags) == ("complete None", 0, JobFlag.NONE)


def test_plan_cannot_start_job_before_stage_in():
    site = BurstBufferSite()
    job = site.submit_with_buffer()
    site.do(c.ApplyPlan((start_on_first_core(job),), now_s=site.now_s))
    assert site.state(job) is JobState.PENDING


def test_space_is_granted_by_priority_without_blocking_smaller_jobs():
    site = BurstBufferSite()
    first = site.submit_with_buffer(6)
    low, high = site.submit_with_buffer(6), site.submit_with_buffer(6)
    site.update(low, nice=100)
    small, plain = site.submit_with_buffer(4), site.submit()
    assert site.schedule() == [plain] and site.running_function(small) == "setup"
    assert "is waiting for burst buffer space" in explain_pending(site.cluster, site.job(high), {}, site.now_s)
    site.kill(first)
    site.finish_calls_until(first)
    site.schedule()
    assert [site.buffer_status(high), site.buffer_status(low)] == [
        "staging-in BurstBufferStageIn",
        "pending BurstBufferResources",
    ]


@pytest.mark.parametrize("spec", [{"hold": True}, {"begin_s": 2000}, {"partition": "off"}, {"time_limit_min": 61}])
def test_ineligible_job_takes_no_space(spec):
    site = BurstBufferSite("PartitionName=off Nodes=ALL State=DOWN")
    assert site.running_function(site.submit_with_buffer(**spec)) is None


def test_one_usable_partition_is_enough_to_stage_in():
    site = BurstBufferSite("PartitionName=off Nodes=ALL State=DOWN")
    assert site.running_function(site.submit_with_buffer(partition="off,debug")) == "setup"


def test_pool_usage_includes_script_reported_use_and_real_size():
    site = BurstBufferSite(pools=(FAST_POOL.with_(unfree=5 * MIB),))
    large, job = site.submit_with_buffer(6), site.submit_with_buffer(2)
    site.finish_calls_until(job, "real_size")
    site.finish_call(job, size=4 * MIB)
    assert (site.running_function(large), site.used_mib, site.cluster.pools.known[0].unavailable_bytes) == (
        None,
        4,
        9 * MIB,
    )
    site.advance_time(30)
    site.finish_call(None, pools=(FAST_POOL.with_(unfree=0),))
    site.schedule()
    assert (site.running_function(large), site.used_mib) == ("setup", 10)


def test_jobs_wait_for_first_pool_report_and_failed_report_keeps_pools():
    site = BurstBufferSite(pools=None)
    job = site.submit_with_buffer()
    assert site.buffer_status(job) == "pending BurstBufferResources"
    site.finish_call(None, pools=(FAST_POOL,))
    site.schedule()
    site.advance_time(30)
    site.finish_call(None, failure="away")
    assert site.cluster.pools.known == (FAST_POOL.with_(used=MIB),)
    site.advance_time(30)
    site.finish_call(None)
    assert site.cluster.pools.known == (BufferPool("fast", used=MIB),)


@pytest.mark.parametrize("before", [None, (FAST_POOL.with_(unfree=FAST_POOL.total),)], ids=["untold", "full"])
def test_pool_report_alone_unblocks_waiting_job(before):
    site, policy = BurstBufferSite(pools=before), Backfill()
    job = site.submit_with_buffer()
    site.advance_time(30)
    assert not policy.plan(site.cluster, (job,), site.now_s).is_news
    site.finish_call(None, pools=(FAST_POOL,))
    site.do(policy.plan(site.cluster, (job,), site.now_s).command(site.cluster, site.now_s))
    assert site.running_function(job) == "setup"


def test_stage_in_is_polled_until_timeout():
    site = BurstBufferSite(poll_s=10, stage_in_s=15)
    job = site.submit_with_buffer()
    site.finish_calls_until(job, "test_data_in")
    for _ in range(2):
        site.finish_call(job, is_busy=True)
        site.advance_time(9)
        assert site.running_function(job) is None
        site.advance_time(1)
    site.finish_call(job, is_busy=True)
    assert site.buffer_status(job) == "staging-in burst_buffer/lua: slurm_bb_test_data_in: Poll exceeded time limit"


@pytest.mark.parametrize("tears_down", [False, True])
def test_only_administrator_can_retry_failed_stage_in(tears_down):
    site = BurstBufferSite(tears_down_failures=tears_down)
    site.cluster = site.cluster.with_(
        triggers=site.cluster.triggers.set(1, Trigger(1, 0, TriggerKind.BURST_BUFFER, "/tell", ROOT))
    )
    job = site.submit_with_buffer()
    site.finish_call(job, failure="full")
    assert site.cluster.trigger_events.other == TriggerKind.BURST_BUFFER
    assert site.finish_calls_until(job) == ["job_teardown"] * tears_down and site.used_mib == (not tears_down)
    site.update(job, name="other")
    assert site.job(job).reason_text == "burst_buffer/lua: slurm_bb_setup: full"
    assert rejection_code(site.update(job, priority=UNLIMITED)) is Refusal.ACCESS_DENIED
    site.update(job, ROOT, priority=UNLIMITED)
    site.finish_calls_until(job)
    site.schedule()
    assert (site.running_function(job), site.used_mib) == ("setup", 1)


@pytest.mark.parametrize(("function", "tries"), [("paths", 1), ("pre_run", 4)])
def test_paths_or_pre_run_failure_requeues_then_holds_job(function, tries):
    site = BurstBufferSite()
    job = site.submit_with_buffer()
    for _ in range(tries):
        assert site.job(job).priority
        site.finish_calls_until(job)
        site.schedule()
        site.finish_calls_until(job, function)
        site.finish_call(job, failure="no mount")
        site.finish_epilogs(job)
        assert site.job(job).buffer.in_hurry and site.finish_calls_until(job) == ["job_teardown"]
        site.schedule()
    assert (site.job(job).hold, site.buffer_status(job)) == (
        "admin",
        f"complete burst_buffer/lua: slurm_bb_{function}: no mount",
    )


def test_allocation_waits_for_buffer_and_is_cancelled_on_failure():
    site = BurstBufferSite()
    job = site.submit_with_buffer(response_port=4000)
    site.finish_calls_until(job)
    assert site.schedule() == [job]
    assert (
        allocations.build_allocation_response(site.cluster, site.job(job), LocalNameResolver(), Config())[1].node_list
        is None
    )
    site.finish_call(job, failure="no mount")
    assert (site.state(job), site.finish_calls_until(job), site.used_mib) == (JobState.CANCELLED, ["job_teardown"], 0)


def test_allocation_info_includes_buffer_variables():
    site = BurstBufferSite()
    site.finish_calls_until(job := site.submit_with_buffer(response_port=4000))
    site.schedule()

    def query_allocation():
        context = Context(site.cluster, NEWEST, ALICE, ALICE, site.now_s, site.config)
        return queries.allocation_info(AllocationInfoRequest(job), context)[1]

    assert query_allocation().return_code == Errno.ESLURM_JOB_PENDING
    site.finish_call(job, variables=("BUFFER=/fast",))
    site.finish_call(job)
    assert query_allocation().environment == ["BUFFER=/fast"]


def test_failed_stage_out_keeps_data_until_hurry_or_requeue():
    site = BurstBufferSite()
    job, other = site.run_with_buffer(), site.run_with_buffer()
    for job_id in (job, other):
        site.end(job_id)
        site.finish_calls_until(job_id, "data_out")
        site.finish_call(job_id, failure="quota")
    site.advance_time(86_400)
    assert site.job(job).flags & JobFlag.STAGE_OUT and site.used_mib == 2
    assert (
        rejection_code(site.kill(job)) is Refusal.ALREADY_DONE
        and rejection_code(site.kill(job, BOB, hurry=True)) is Refusal.ACCESS_DENIED
    )
    site.kill(job, hurry=True)
    site.requeue(other)
    assert (site.finish_calls_until(job), site.finish_calls_until(other)) == (["job_teardown"], STAGE_OUT_CALLS[1:])
    site.advance_time()
    assert job not in site.cluster.jobs


def test_a_requeued_job_is_staged_out_and_then_in_again():
    site = BurstBufferSite()
    job = site.run_with_buffer()
    site.requeue(job)
    site.finish_epilogs(job)
    assert site.schedule() == [] and site.finish_calls_until(job) == STAGE_OUT_CALLS
    site.schedule()
    assert (site.running_function(job), site.job(job).flags) == ("setup", JobFlag.NONE)


@pytest.mark.parametrize("until", ["data_in", None])
def test_pending_job_is_staged_in_again_after_restore(until):
    site = BurstBufferSite()
    job = site.submit_with_buffer()
    site.finish_calls_until(job, until)
    site.cluster = snapshot.load(snapshot.dump(prepare_restored_state(site.cluster)))
    assert site.schedule() == []
    site.advance_time()
    assert site.finish_calls_until(job) == ["job_teardown"]
    site.schedule()
    assert (site.running_function(job), site.used_mib) == ("setup", 1)


def test_flurm_why_explains_each_buffer_wait():
    site = BurstBufferSite()

    def explanation_for(job):
        return explain_pending(site.cluster, site.job(job), {}, site.now_s)

    assert "needs 11 MiB, but burst buffer pool fast has only 10" in explanation_for(site.submit_with_buffer(11))
    site.finish_calls_until(job := site.submit_with_buffer())
    site.schedule()
    assert "is waiting for its allocated nodes to be configured" in explanation_for(job)
    site.finish_calls_until(job), site.end(job)
    assert "COMPLETED, and its burst buffer data is being staged out" in explanation_for(job)
    site.finish_call(job, failure="quota")
    assert "could not be staged out (burst_buffer/lua: slurm_bb_post_run: quota)" in explanation_for(job)


def test_buffer_is_released_after_three_failed_teardowns():
    site = BurstBufferSite()
    job = site.submit_with_buffer()
    site.kill(job)
    for _ in range(3):
        assert site.used_mib == 1
        site.finish_call(job, failure="busy")
        site.advance_time(10)
    assert (site.used_mib, site.buffer_status(job)) == (0, "complete burst_buffer/lua: teardown: busy")


@pytest.mark.parametrize("spec", [{}, {"array": "1"}])
def test_only_afterburstbuffer_waits_for_the_data(spec):
    site = BurstBufferSite()
    job = site.run_with_buffer(**spec)
    after_buffer, after_ok = (site.submit(dependency=f"{kind}:{job}") for kind in ("afterburstbuffer", "afterok"))
    site.end(job)
    assert site.schedule() == [after_ok]
    site.finish_calls_until(job)
    assert site.schedule() == [after_buffer]


@pytest.mark.keys("SchedulerParameters.bb_array_stage_cnt")
def test_bb_array_stage_cnt_limits_staged_tasks():
    site = BurstBufferSite("SchedulerParameters=bb_array_stage_cnt=2")
    array = site.submit_with_buffer(array="1-3")
    first, second = sorted(site.cluster.buffers)
    site.schedule()
    assert (site.used_mib, site.buffer_status(array)) == (2, "pending BurstBufferResources")
    site.finish_calls_until(first)
    assert site.schedule() == [first]
    site.schedule()
    assert [site.job(job_id).array.task_id for job_id in (first, second, array)] == [1, 2, 3] and site.used_mib == 3


def test_capacity_is_a_tres():
    site = BurstBufferSite(
        "AccountingStorageTRES=bb/lua", "PartitionName=paid Nodes=ALL TRESBillingWeights=bb/lua=1024G"
    )
    info = job_info(site.cluster, site.job(job := site.run_with_buffer(3, partition="paid")), NEWEST, 0, str)
    assert (
        info.job_id == job and info.tres_req_str == info.tres_alloc_str == "cpu=1,mem=100M,node=1,billing=3,bb/lua=3M"
    )


def test_job_blocked_by_limit_is_not_staged_in():
    site = scheduling.SchedulingSite(
        "BurstBufferType=burst_buffer/lua", "AccountingStorageTRES=bb/lua", "AccountingStorageEnforce=limits"
    )
    site.cluster = site.cluster.with_(pools=BufferPools((FAST_POOL,)))
    site.set_limits("physics", grp_tres={site.cluster.registry.tres["bb/lua"].id: 2})
    large, small = (site.submit(buffer_pool="fast", buffer_bytes=mib * MIB) for mib in (3, 2))
    site.wait()
    assert (site.reason(large), list(site.cluster.buffers)) == ("AssocGrpBB", [small])


def test_disabling_burst_buffers_finishes_existing_and_blocks_pending():
    site = BurstBufferSite()
    job, pending = site.run_with_buffer(10), site.submit_with_buffer()
    site.do(configure.build_configure_command(load_config("DefMemPerCPU=100"), now_s=site.now_s, keep_changes=False))
    site.end(job)
    assert site.finish_calls_until(job) == STAGE_OUT_CALLS and site.schedule() == []
    assert site.buffer_status(pending) == "pending BurstBufferResources"


@pytest.mark.parametrize(
    ("state", "stage", "calls"),
    [
        ("RUNNING", "running", STAGE_OUT_CALLS),
        ("COMPLETED", "staging-out", STAGE_OUT_CALLS),
        ("PENDING", "staged-in", ["job_teardown"]),
    ],
)
def test_imported_buffer_is_staged_out_or_torn_down(state, stage, calls):
    site = BurstBufferSite(pools=None)
    job = (site.submit if state == "PENDING" else site.start)(burst_buffer="#BB_LUA capacity=2M pool=fast")
    if state == "COMPLETED":
        site.end(job)
    site.cluster = put_job(*import_buffer(site.cluster, site.job(job), stage))
    site.finish_call(None, pools=(FAST_POOL,))
    assert site.used_mib == 2
    if state == "RUNNING":
        site.end(job)
    site.advance_time(1)
    assert (site.finish_calls_until(job), site.used_mib) == (calls, 0)


@pytest.mark.parametrize("seed", range(60 if THOROUGH else 3))
def test_random_events_keep_pool_usage_correct_and_all_jobs_finish(seed):
    rng, site, planner = random.Random(seed), BurstBufferSite(tears_down_failures=bool(seed % 2), poll_s=1), Planner()

    def advance_job(job, success_weight):
        """Complete the job's running call or end the job. A `success_weight` of 9 or more never fails."""
        if site.running_function(job):
            site.finish_call(
                job,
                **rng.choice(
                    [{}] * success_weight + [{"failure": "no"}, {"is_busy": True}][: 2 * (success_weight < 9)]
                ),
            )
        elif site.job(job).launch == "wanted":
            site.end(job)
        site.finish_epilogs(job)

    for _ in range(150):
        job = rng.choice([*site.cluster.jobs] or [site.submit_with_buffer()])
        rng.choice(
            [lambda: advance_job(job, 8)] * 12  # noqa: B023
            + [
                lambda: site.submit_with_buffer(rng.randrange(5), array=rng.choice([None, None, "1-2"])),
                lambda: site.kill(job, hurry=rng.random() < 0.5),  # noqa: B023
                lambda: site.requeue(job),  # noqa: B023
                lambda: site.update(job, ROOT, priority=rng.choice([0, UNLIMITED])),  # noqa: B023
                lambda: site.advance_time(1),
            ]
        )()
        assert not any(isinstance(item, RuleFailed) for item in site.effects), site.effects
        order = queue_order(site.cluster, site.now_s)
        assert planner.plan(site.cluster, order, site.now_s).outlooks == plan(site.cluster, order, site.now_s).outlooks
        site.schedule()
        assert (
            site.used_mib * MIB == sum(site.job(item).buffer.size for item in site.cluster.buffers) <= FAST_POOL.total
        )
    site.cluster = snapshot.load(snapshot.dump(site.cluster))
    for _ in range(400):
        for job in {*site.cluster.pending, *site.cluster.active, *site.cluster.buffers}:
            advance_job(job, 9)
            site.update(job, ROOT, priority=UNLIMITED)
            if site.state(job).is_finished and site.job(job).buffer.has_failed:
                site.kill(job, hurry=True)
        site.advance_time(1)
        site.schedule()
        if not (site.cluster.pending or site.cluster.active or site.cluster.buffers):
            break
    assert not (site.cluster.pending or site.cluster.buffers or site.used_mib)
