"""Tests for restoring a backup after the nodes and jobs have changed."""

from flurm.core import commands as c
from flurm.core.effects import LaunchBatch, SyncSuspendState, TerminateJob
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Account, Association, ClusterRecord, Qos, Tres, User, WcKey
from flurm.core.records.steps import StepSpec
from flurm.core.recovery import outstanding_effects
from flurm.core.restore import hold_all_jobs, prepare_restored_state
from tests.support.core.world import ALICE, ROOT, World


def test_node_gets_no_job_until_it_registers_after_restore():
    world = World(nodes=1)
    waiting = world.submit()
    world.cluster = prepare_restored_state(world.cluster)
    assert world.schedule() == []
    world.register("n1", jobs=(99,))
    assert TerminateJob(99, ("n1",)) in world.effects
    assert world.schedule() == [waiting]


def test_restore_with_hold_keeps_running_jobs_and_holds_the_rest():
    world = World(nodes=3)
    still_running, has_ended = world.start(required_nodes="n1"), world.start(required_nodes="n2")
    was_starting = world.submit(required_nodes="n3")
    world.schedule()
    was_pending, admin_held = world.submit(), world.submit()
    world.update(admin_held, user=ROOT, priority=0)
    world.cluster = prepare_restored_state(hold_all_jobs(world.cluster))
    assert LaunchBatch(was_starting) not in outstanding_effects(world.cluster)
    world.now_s += 600
    for node, jobs in (("n1", (still_running,)), ("n2", ()), ("n3", ())):
        world.register(node, jobs=jobs, since_s=world.now_s)
    world.finish_epilogs(has_ended)
    world.finish_epilogs(was_starting)
    held = [has_ended, was_starting, was_pending]
    assert (world.schedule(), world.state(still_running)) == ([], JobState.RUNNING)
    assert [world.job(job_id).reason for job_id in (*held, admin_held)] == [*[Reason.HELD_USER] * 3, Reason.HELD_ADMIN]
    for job_id in held:
        world.update(job_id, priority=UNLIMITED)
    assert sorted(world.schedule()) == held


def test_suspend_state_is_resent_to_nodes():
    world = World()
    running, suspended = world.start(required_nodes="n1"), world.start(required_nodes="n2")
    world.do(c.SuspendJob(ROOT, Target(suspended), now_s=world.now_s))
    world.do(c.SuspendAcked(suspended, "n2", 1, now_s=world.now_s))
    assert outstanding_effects(world.cluster) == ()
    assert set(outstanding_effects(prepare_restored_state(world.cluster))) == {
        SyncSuspendState(running, ("n1",)),
        SyncSuspendState(suspended, ("n2",)),
    }


def test_step_that_ended_after_backup_is_cleared_on_registration():
    world = World(nodes=1)
    job = world.start()
    world.do(c.CreateStep(ALICE, job, StepSpec(), now_s=world.now_s))
    world.now_s += 60
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert world.cluster.steps[job].running, "it may be waiting for its prolog"
    world.cluster = prepare_restored_state(world.cluster)
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert not world.cluster.steps[job].running


def with_accounts(cluster, *rows, last_id):
    registry = cluster.own_registry.with_rows(
        (ClusterRecord("here", last_id=last_id), Association("here", "root", id=1), *rows)
    )
    return cluster.with_(own_registry=registry)


def test_ids_assigned_after_backup_are_not_reused():
    backup = with_accounts(World().cluster, last_id=2)
    added = (
        Account("chem"), User("eve", 77, admin_level=3), Qos("fast", 2), WcKey("here", "eve", "key", 5),
        Association("here", "chem", id=3, parent="root"), Association("here", "chem", "eve", id=4, qos=("2",)),
    )  # fmt: skip
    later = with_accounts(backup, *added, Tres("gres/gpu", 1001), last_id=5).with_(next_reservation=9)
    after = prepare_restored_state(backup, later)
    registry = after.own_registry
    assert (registry.sites["here"].last_id, after.next_reservation, registry.tres["gres/gpu"].id) == (5, 9, 1001)
    assert {row.key for row in registry.rows_since(backup.own_registry) if row.deleted} == {row.key for row in added}
    assert (registry.qos["fast"].id, registry.associations[added[-1].key].id, registry.user_by_uid(77)) == (2, 4, None)


def test_rows_of_replaced_state_with_conflicting_ids_are_dropped():
    empty = World().cluster
    backup = with_accounts(empty, Qos("slow", 2), Association("here", "arts", id=3, parent="root"), last_id=3)
    conflicting_rows = (
        Qos("fast", 2),
        Association("here", "chem", id=3, parent="root"),
        Association("here", "chem", "eve", id=4),
    )
    registry = prepare_restored_state(backup, with_accounts(empty, *conflicting_rows, last_id=4)).own_registry
    assert list(registry.rows_since(backup.own_registry)) == [ClusterRecord("here", last_id=4)]


def test_token_revoked_after_backup_stays_revoked():
    current = Cluster()
    backup = current.with_(join_tokens=current.join_tokens.set("leaked", JoinToken("leaked", 0, 1000, 5)))
    assert not prepare_restored_state(backup, current).join_tokens
    assert "leaked" in prepare_restored_state(backup).join_tokens
