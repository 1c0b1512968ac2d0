"""Tests of siblings that drop or repeat messages, lose their state, or leave.

slurmctld can do all of these, and its messages have no sequence numbers.
"""

import pytest
from msgspec.structs import replace

from flurm.core import commands as c
from flurm.core.federation.sync import SYNC_MARGIN_S
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.record import UNLIMITED
from flurm.core.restore import prepare_restored_state
from flurm.sched.diagnostics.pending_reason import explain_pending
from protocol.siblings import pack_item, unpack_item
from tests.support.core.world import ROOT, rejection_code
from tests.support.federation.harness import FederationHarness, MemberCluster, start_remote_job, submit_locked_job


def wipe_member(fed: FederationHarness, name: str) -> MemberCluster:
    """Replace a member with an empty cluster, advance time past the sync margin and return the new member."""
    fed.members[name] = member = MemberCluster(name, fed.members[name].number)
    setattr(fed, name, member)
    fed.announce(member)
    fed.wait(SYNC_MARGIN_S + 1)
    return member


def test_sync_recovers_lost_job_end():
    fed = FederationHarness(numbered=False)
    job = start_remote_job(fed)
    fed.b.end(job)
    fed.drop_pending(fed.b, fed.a)
    fed.sync(fed.b, fed.a)
    assert fed.a.state(job) is JobState.COMPLETED


def test_sync_removes_copy_whose_revocation_was_lost():
    fed = FederationHarness(numbered=False)
    job = fed.a.submit()
    fed.deliver_all()
    fed.a.schedule()
    fed.drop_pending(fed.a, fed.b)
    fed.wait(SYNC_MARGIN_S + 1)
    fed.sync(fed.a, fed.b)
    assert not fed.b.has(job)


@pytest.mark.parametrize("is_held", [False, True])
def test_restored_origin_does_not_start_job_already_running_on_sibling(is_held):
    fed = FederationHarness("abc")
    running, pending = fed.a.submit(hold=is_held), fed.a.submit(nice=10)
    fed.deliver_all()
    backup = fed.a.cluster
    fed.a.update(running, priority=UNLIMITED)
    assert fed.start_on(fed.b) == [running]
    fed.a.cluster = prepare_restored_state(backup)
    fed.a.register("n1")
    fed.wait(SYNC_MARGIN_S + 1)
    fed.sync(fed.a, fed.b)
    assert fed.a.schedule() == fed.start_on(fed.c) == []
    assert "restored from a backup" in explain_pending(fed.a.cluster, fed.a.job(pending), {}, fed.a.now_s)
    for sibling in (fed.c, fed.b):
        fed.sync(sibling, fed.a)
    assert fed.a.schedule() == [pending]
    fed.b.end(running)
    fed.deliver_all()
    assert fed.a.state(running) is JobState.COMPLETED


def test_wiped_sibling_gets_pending_jobs_but_its_running_job_is_cancelled():
    fed = FederationHarness()
    ran, pending = start_remote_job(fed), fed.a.submit(clusters="b")
    fed.deliver_all()
    fed.sync(wipe_member(fed, "b"), fed.a)
    assert fed.a.state(ran) is JobState.CANCELLED
    assert fed.start_on(fed.b) == [pending]


def test_job_unknown_to_its_origin_is_cancelled():
    fed = FederationHarness()
    job = start_remote_job(fed)
    fed.sync(wipe_member(fed, "a"), fed.b)
    assert fed.b.state(job) is JobState.CANCELLED


def test_duplicate_offer_after_run_creates_no_copy():
    fed = FederationHarness(numbered=False)
    job = fed.a.submit()
    offer = fed.encode_pending(fed.a, fed.b)
    fed.start_on(fed.b)
    fed.b.end(job)
    fed.deliver(offer, fed.a, fed.b)
    assert fed.b.state(job) is JobState.COMPLETED


def test_duplicate_end_after_requeue_does_not_end_job():
    fed = FederationHarness(numbered=False)
    job = start_remote_job(fed)
    fed.wait(5)
    fed.a.requeue(job)
    fed.deliver_all()
    fed.b.finish_epilogs(job)
    end = fed.encode_pending(fed.b, fed.a)
    fed.deliver_all()
    fed.deliver(end, fed.b, fed.a)
    assert fed.a.schedule() == [job]


def test_offer_to_slurmctld_omits_third_clusters():
    """slurmctld could otherwise agree with those clusters to start the job without its origin."""
    fed = FederationHarness("abc")
    fed.sync(fed.c, fed.a)
    fed.a.submit()
    offers = [fed.encode_pending(fed.a, receiver).items[0][2] for receiver in (fed.b, fed.c)]
    assert [unpack_item(offer, fed.version).body.fed_siblings for offer in offers] == [0b011, 0b111]


def test_departing_sibling_keeps_running_jobs_and_origin_keeps_pending_ones():
    fed = FederationHarness()
    running, pending, only_on_b = start_remote_job(fed), fed.a.submit(), fed.a.submit(clusters="b")
    fed.deliver_all()
    del fed.states["b"]
    fed.announce()
    assert (fed.b.cluster.federation, sorted(fed.b.cluster.jobs)) == (None, [running])
    assert fed.a.state(running) is fed.a.state(only_on_b) is JobState.CANCELLED
    assert rejection_code(fed.a.requeue(running)) is Refusal.DISABLED
    assert fed.a.schedule() == [pending]
    fed.b.end(running)
    assert fed.b.submit() == 1 and not fed.b.cluster.sibling_outbox


def test_departing_origin_keeps_its_jobs_except_those_locked_by_sibling():
    fed = FederationHarness()
    locked, pending = submit_locked_job(fed), fed.a.submit()
    del fed.states["a"]
    fed.announce(fed.a)
    assert fed.a.schedule() == [pending] and fed.a.state(locked) is JobState.CANCELLED
    assert fed.a.do(c.FederationTick(now_s=1000)) and fed.a.job(pending).federation is None


def test_job_reoffered_by_slurmctld_keeps_its_original_request():
    fed = FederationHarness(numbered=False)
    job = fed.a.submit(user=ROOT, exclusive=0, requeue=False)
    item = unpack_item(fed.encode_pending(fed.a, fed.b).items[0][2], fed.version)
    zeros = ("num_tasks", "time_min", "site_factor", "ntasks_per_node", "plane_size", "task_dist", "cpu_freq_min")
    filled = dict.fromkeys(zeros, 0) | {"ntasks_per_core": 0xFFFF, "priority": 17, "fed_siblings_viable": 3}
    item.body.data = replace(item.body.data, **filled)
    fed.receive(pack_item(item, fed.version), fed.a, fed.b)
    reoffered = fed.b.job(job)
    fed.deliver_all()
    assert (reoffered.spec, reoffered.has_fixed_priority) == (fed.b.job(job).spec, False)
    assert (reoffered.spec.exclusive, reoffered.spec.requeue) == (0, False)
