"""Tests of federated jobs: sibling copies, locks, remote runs, and user actions at each stage."""

import pytest

from flurm.bridge.jobs.job_submit_fields import PluginResult
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import Done, SiblingsChanged, SignalJob
from flurm.core.federation import outbox, sibling_jobs
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.burst_buffer import BufferPools, BurstBufferSettings
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.sched.diagnostics.explain import explain_job
from flurm.sched.diagnostics.pending_reason import explain_pending
from protocol.versions import Version
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code
from tests.support.federation.harness import (
    ACTIVE,
    DRAIN,
    INACTIVE,
    FederationHarness,
    start_remote_job,
    submit_locked_job,
)


def test_unfederated_cluster_has_plain_ids_and_no_federation_state():
    world = World()
    job = world.start()
    assert (job, world.job(job).federation, world.cluster.last_sibling_message) == (1, None, 0)
    assert SiblingsChanged() not in world.effects


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11, max(Version)])
def test_copy_keeps_user_request_and_uses_local_defaults(version):
    fed = FederationHarness(version=version)
    spec = {"comment": "why", "time_limit_min": 7, "nice": 5, "requeue": False, "num_tasks": 2, "argv": ("s", "x")}
    job = fed.b.submit(**spec)
    fed.deliver_all()
    copy, original = fed.a.job(job), fed.b.job(job)
    assert job == (2 << 26) + 1
    assert copy.script == original.script.with_(size=copy.script.size)
    assert {name: getattr(copy.spec, name, None) or getattr(copy.script, name, False) for name in spec} == spec
    assert (copy.spec.user_id, copy.spec.memory_per_cpu_mib, original.spec.memory_per_cpu_mib) == (ALICE, 100, 200)


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({}, "abc"),
        ({"clusters": "all"}, "abc"),
        ({"clusters": "c,A"}, "ac"),
        ({"cluster_features": "b,c"}, "bc"),
        ({"cluster_features": "!b"}, "ac"),
        ({"cluster_features": "b,c", "clusters": "a,b"}, "b"),
        ({"array": "1-3"}, "a"),
        ({"immediate": True}, "a"),
        ({"burst_buffer": "#BB_LUA"}, "a"),
        ({"hold": True}, "a"),
    ],
)
def test_job_is_queued_on_viable_clusters(spec, expected):
    fed = FederationHarness("abc")
    job = fed.a.submit(**spec)
    fed.deliver_all()
    queued = [member.name for member in fed.members.values() if member.has(job) and not member.job(job).flags]
    assert "".join(queued) == expected


def test_job_without_viable_cluster_is_rejected():
    a = FederationHarness().a
    assert (
        a.submit_rejected(cluster_features="x")
        is a.submit_rejected(cluster_features="!a,b")
        is Refusal.INVALID_CLUSTER_FEATURE
    )
    assert a.submit_rejected(clusters="a", cluster_features="b") is Refusal.FED_NO_VALID_CLUSTERS
    assert a.submit_rejected(clusters="b", array="1-2") is Refusal.FED_NO_VALID_CLUSTERS


def test_draining_cluster_starts_queued_jobs_but_inactive_one_does_not():
    fed = FederationHarness()
    first = fed.b.submit(clusters="b")
    fed.states["b"] = INACTIVE
    fed.announce()
    assert fed.b.schedule() == []
    fed.states["b"] = DRAIN
    fed.announce()
    assert fed.b.submit_rejected() is Refusal.SUBMISSIONS_DISABLED
    assert fed.a.job(fed.a.submit()).federation.viable == 0b01
    assert fed.b.schedule() == [first]


def test_sibling_declines_job_that_it_can_never_run():
    fed = FederationHarness()
    fed.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    job = fed.a.submit(partition="long")
    fed.deliver_all()
    assert (fed.b.has(job), fed.a.job(job).federation.active) == (False, 0b01)


def test_job_declined_by_all_stays_visible_at_origin_until_updated():
    fed = FederationHarness()
    fed.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    job = fed.a.submit(partition="long", clusters="b")
    fed.deliver_all()
    assert fed.a.schedule() == [] and not fed.a.job(job).flags & JobFlag.REVOKED
    assert "federation rejected it" in explain_pending(fed.a.cluster, fed.a.job(job), {}, 1000)
    fed.a.update(job, partitions=("debug",))
    assert fed.start_on(fed.b) == [job]


def test_bulk_cancel_honours_hurry_flag():
    origin = FederationHarness(buffers=BurstBufferSettings()).a
    origin.cluster = origin.cluster.with_(pools=BufferPools(()))
    job = origin.submit(burst_buffer="#BB_LUA", buffer_bytes=0)
    while origin.job(job).launch != "wanted":
        origin.schedule()
        origin.do(c.BufferCallDone(origin.job(job).buffer.run, now_s=1000))
    origin.do(c.KillJobs(ALICE, (Target(job),), hurry=True, now_s=1000))
    assert origin.job(job).buffer_stage == "teardown"


def test_sibling_applies_its_submit_plugins_and_partition_rules_to_copy():
    fed = FederationHarness("abc")
    fed.b.config = Config(job_submit_plugins=("lua",))
    fed.b.plugins = lambda record, job, context: PluginResult(code=1 if context.uid == ALICE else 0)
    fed.c.do(c.UpdatePartition(ROOT, "debug", changes={"allow_alloc_nodes": "login"}, now_s=1000))
    rejected, accepted = fed.a.submit(submit_host="far"), fed.a.submit(user=BOB, submit_host="login")
    fed.deliver_all()
    assert (fed.a.job(rejected).federation.active, fed.a.job(accepted).federation.active) == (0b001, 0b111)


def test_negative_nice_from_origin_is_reset_on_sibling():
    fed = FederationHarness("ab")
    job = fed.a.submit(nice=-100)
    fed.deliver_all()
    assert (fed.a.job(job).spec.nice, fed.b.job(job).spec.nice) == (-100, 0)


def test_copies_are_removed_when_origin_starts_job():
    fed = FederationHarness("abc")
    job = fed.a.submit()
    fed.deliver_all()
    fed.b.schedule()
    assert fed.a.schedule() == [job]
    assert fed.start_on(fed.b) == []
    assert not fed.b.has(job) and not fed.c.has(job)


def test_origin_keeps_revoked_record_and_receives_remote_result():
    fed = FederationHarness("abc")
    job = start_remote_job(fed)
    assert fed.a.job(job).flags == JobFlag.REVOKED and not fed.c.has(job)
    assert fed.a.schedule() == []
    fed.b.end(job, 3 << 8)
    fed.deliver_all()
    assert (fed.a.state(job), fed.a.job(job).exit_status) == (JobState.FAILED, 3 << 8)


def test_origin_deadline_does_not_end_remote_run():
    fed = FederationHarness()
    start_remote_job(fed, time_limit_min=10, deadline_s=1000 + 660)
    assert find_due_work(fed.a.cluster, 1300).past_deadline == ()


def test_lock_is_released_if_resources_are_no_longer_free():
    fed = FederationHarness()
    job = submit_locked_job(fed)
    assert fed.a.schedule() == [] and fed.a.job(job).reason is Reason.FED_JOB_LOCK
    local_job = fed.b.submit(user=ROOT, clusters="b", requested_priority=UNLIMITED - 2)
    assert fed.b.schedule() == [local_job]
    fed.deliver_all()
    assert fed.a.schedule() == [job]


def test_late_unlock_from_deposed_leader_does_not_release_newer_lock():
    fed = FederationHarness()
    job = submit_locked_job(fed)
    fed.wait(sibling_jobs.UNUSED_LOCK_TIMEOUT_S)
    late = fed.encode_pending(fed.b, fed.a)
    fed.b.schedule()
    fed.deliver_all()
    assert fed.b.schedule() == [job]
    fed.deliver(late, fed.b, fed.a)
    assert fed.a.schedule() == []


def test_why_explains_that_another_cluster_is_responsible():
    fed = FederationHarness()
    running = start_remote_job(fed, min_cpus=1)
    pending = fed.a.submit(clusters="b", min_cpus=1)
    fed.deliver_all()
    fed.b.schedule()
    queries = (fed.a, running), (fed.a, pending), (fed.b, pending)
    explanations = [explain_pending(member.cluster, member.job(job), {}, 1000) for member, job in queries]
    assert all(
        map(str.__contains__, explanations, ("assigned to another", "pending on other clusters", "its origin cluster"))
    )


def test_debug_job_predicts_no_start_without_lock():
    fed = FederationHarness()
    job = fed.a.submit(clusters="b")
    fed.deliver_all()
    before = explain_job(fed.b.cluster, job, 1000)
    assert not before.starts_now and before.sentences[-1].startswith("Resources are available, but the job needs")
    assert fed.b.schedule() == []
    fed.deliver_all()
    assert explain_job(fed.b.cluster, job, 1000).sentences[-1] == "The next scheduling cycle will start the job."


def test_unreachable_origin_blocks_only_its_own_jobs():
    fed = FederationHarness()
    remote_jobs = [fed.a.submit() for _ in range(3)]
    fed.deliver_all()
    local_job = fed.b.submit(clusters="b")
    assert fed.b.schedule() == []
    fed.wait(sibling_jobs.LOCK_REPLY_TIMEOUT_S)
    assert fed.b.schedule() == [local_job]
    assert {fed.b.job(job).reason for job in remote_jobs} == {Reason.FED_JOB_LOCK}
    fed.b.end(local_job)
    fed.deliver_all()
    assert fed.b.schedule() == remote_jobs[:1]


def test_sibling_queue_is_bounded_and_remaining_jobs_follow_later(monkeypatch):
    monkeypatch.setattr(outbox, "MAX_QUEUED_MESSAGES", 2)
    fed = FederationHarness()
    jobs = [fed.a.submit() for _ in range(5)]
    for _ in range(5):
        fed.a.update(jobs[0], comment="again")
    assert len(fed.a.cluster.sibling_outbox) == 3
    fed.deliver_all()
    assert sorted(fed.b.cluster.pending) == jobs and fed.b.job(jobs[0]).script.comment == "again"


def test_hold_revokes_copies_and_release_recreates_them():
    fed = FederationHarness()
    job = fed.a.submit()
    fed.deliver_all()
    fed.b.schedule()
    fed.a.update(job, priority=0)
    assert fed.start_on(fed.b) == [] and not fed.b.has(job)
    fed.a.update(job, priority=UNLIMITED)
    assert fed.start_on(fed.b) == [job]


def test_stale_copy_does_not_start_after_job_update():
    fed = FederationHarness()
    job = fed.a.submit(time_limit_min=30)
    fed.deliver_all()
    fed.a.update(job, time_limit_min=5)
    fed.b.schedule()
    fed.deliver_pending(fed.b, fed.a)
    assert fed.b.schedule() == []
    fed.wait(sibling_jobs.LOCK_RETRY_DELAY_S)
    assert fed.start_on(fed.b) == [job] and fed.b.job(job).time_limit_min == 5


def test_copies_follow_updates_of_job_clusters():
    fed = FederationHarness("abc")
    job = fed.a.submit(clusters="a,b")
    assert rejection_code(fed.a.update(job, clusters="x")) is Refusal.INVALID_CLUSTER_NAME
    assert fed.a.update(job, clusters="c") == Done()
    fed.deliver_all()
    assert (fed.a.schedule(), fed.b.has(job), fed.c.has(job)) == ([], False, True)
    assert fed.a.update(job, clusters="all", cluster_features="b") == Done()
    fed.deliver_all()
    assert (fed.b.has(job), fed.c.has(job)) == (True, False)


def test_update_while_locked_applies_after_unlock():
    fed = FederationHarness("abc")
    job = submit_locked_job(fed)
    assert fed.a.update(job, clusters="a,c") == fed.a.kill(job, sibling="c") == Done()
    fed.wait(sibling_jobs.UNUSED_LOCK_TIMEOUT_S)
    fed.deliver_all()
    assert (fed.b.has(job), fed.c.has(job), fed.a.schedule()) == (False, False, [job])


def test_user_can_remove_job_from_one_sibling():
    fed = FederationHarness("abc")
    job = fed.a.submit()
    assert rejection_code(fed.a.kill(job, BOB, sibling="b")) is Refusal.ACCESS_DENIED
    assert rejection_code(fed.a.kill(job, sibling="x")) is Refusal.INVALID_CLUSTER_NAME
    fed.a.kill(job, sibling="b")
    fed.deliver_all()
    assert [member.has(job) for member in fed.members.values()] == [True, False, True]


def test_remotely_running_job_has_same_update_rules_as_local_one():
    fed = FederationHarness()
    job = start_remote_job(fed, time_limit_min=10)
    assert rejection_code(fed.a.update(job, time_limit_min=20)) is Refusal.ACCESS_DENIED
    assert rejection_code(fed.a.update(job, min_cpus=1)) is Refusal.JOB_NOT_PENDING
    assert rejection_code(fed.a.update(job, BOB, comment="mine")) is Refusal.USER_ID_MISSING
    assert (
        rejection_code(fed.b.update(job, comment="here")) is rejection_code(fed.b.requeue(job)) is Refusal.NOT_SUPPORTED
    )
    fed.a.update(job, ROOT, time_limit_min=20)
    fed.deliver_all()
    assert fed.b.job(job).time_limit_min == 20


def test_a_signal_reaches_the_cluster_that_runs_the_job():
    fed = FederationHarness()
    job = start_remote_job(fed)
    assert rejection_code(fed.a.kill(job, BOB, signal=10)) is Refusal.ACCESS_DENIED
    fed.a.kill(job, signal=10, batch_only=True)
    fed.deliver_pending(fed.a, fed.b)
    assert SignalJob(job, ("n1",), 10, batch_only=True) in fed.b.effects


def test_cancelled_job_ends_at_origin_after_remote_cleanup():
    fed = FederationHarness()
    job = start_remote_job(fed)
    fed.a.do(c.KillJobs(ALICE, (Target(job),), now_s=1000))
    fed.deliver_all()
    assert (fed.a.state(job), fed.b.state(job)) == (JobState.PENDING, JobState.CANCELLED)
    fed.b.finish_epilogs(job)
    fed.deliver_all()
    assert fed.a.state(job) is JobState.CANCELLED


def test_job_cancelled_during_unlock_stays_cancelled():
    fed = FederationHarness()
    job = submit_locked_job(fed)
    fed.wait(sibling_jobs.UNUSED_LOCK_TIMEOUT_S)
    fed.a.kill(job)
    fed.deliver_pending(fed.b, fed.a)
    assert fed.a.state(job) is JobState.CANCELLED


def test_copy_cancelled_on_sibling_later_ends_job_everywhere():
    fed = FederationHarness("abc")
    job = fed.a.submit()
    fed.deliver_all()
    fed.b.kill(job)
    fed.deliver_all()
    assert fed.a.state(job) is JobState.CANCELLED and not fed.c.has(job)


def test_requeued_job_is_offered_again_after_cleanup():
    fed = FederationHarness("abc")
    job = start_remote_job(fed)
    assert fed.a.requeue(job) == Done()
    assert fed.start_on(fed.c) == fed.a.schedule() == []
    fed.b.finish_epilogs(job)
    assert fed.start_on(fed.c) == [job] and fed.c.job(job).restarts == 1


def test_origin_requeues_job_for_remote_exit_code():
    fed = FederationHarness()
    fed.a.cluster = fed.a.cluster.with_(settings=fed.a.cluster.settings.with_(requeue_exit_hold=(7,)))
    job = start_remote_job(fed)
    fed.b.end(job, 7 << 8)
    fed.deliver_all()
    assert (fed.a.job(job).flags, fed.a.job(job).priority) == (JobFlag.SPECIAL_EXIT, 0)


def test_messages_from_neither_origin_nor_lock_holder_are_ignored():
    fed = FederationHarness("abc")
    job = start_remote_job(fed)
    ended, unlock = (
        c.build_receive_command(3, [(0, sibling_jobs.SiblingJobEnded(job))], 1000),
        c.build_receive_command(3, [(0, sibling_jobs.UnlockJob(job))], 1000),
    )
    for member in (fed.a, fed.b):
        before = member.job(job)
        member.do(ended), member.do(unlock)
        assert member.job(job) == before
    assert rejection_code(fed.a.do(ended.with_(sibling=9))) is Refusal.INVALID_CLUSTER_NAME


@pytest.mark.parametrize("state", [DRAIN, INACTIVE])
def test_job_unblocked_while_origin_is_not_active_can_still_run_there(state):
    fed = FederationHarness()
    fed.b.do(c.DeletePartition(ROOT, "long", now_s=1000))
    first = fed.a.start(partition="long")
    second = fed.a.submit(partition="long", dependency=f"afterok:{first}")
    fed.states["a"] = state
    fed.announce()
    fed.a.end(first)
    fed.deliver_all()
    if state == INACTIVE:
        assert fed.a.schedule() == []
        fed.states["a"] = ACTIVE
        fed.announce()
    assert fed.a.schedule() == [second]


def test_job_does_not_end_before_start_when_sibling_clock_is_ahead():
    fed = FederationHarness()
    job = start_remote_job(fed)
    start_s = fed.a.job(job).start_s
    fed.a.do(
        c.build_receive_command(
            2, [(0, sibling_jobs.SiblingJobEnded(job, JobState.COMPLETED, 0, start_s))], start_s - 200
        )
    )
    assert (fed.a.job(job).state, fed.a.job(job).end_s) == (JobState.COMPLETED, start_s)
