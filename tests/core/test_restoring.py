"""A state out of a backup, whose nodes and jobs have gone on since."""

from flurm.core import commands as c
from flurm.core.effects import LaunchBatch, PauseJob, TerminateJob
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster, JoinToken
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import Account, Association, Qos, Site, Tres, User, WcKey
from flurm.core.records.steps import StepSpec
from flurm.core.recovery import outstanding
from flurm.core.restoring import all_held, restored
from tests.core.world import ALICE, ROOT, World


def test_a_node_gets_no_job_before_it_has_told_what_runs_there():
    world = World(nodes=1)
    waiting = world.submit()
    world.cluster = restored(world.cluster)
    assert world.schedule() == []
    world.register("n1", jobs=(99,))
    assert TerminateJob(99, ("n1",)) in world.effects
    assert world.schedule() == [waiting]


def test_with_a_hold_nothing_runs_again_before_its_owner_says_so_and_what_still_runs_goes_on():
    world = World(nodes=3)
    goes_on, has_ended = world.start(required_nodes="n1"), world.start(required_nodes="n2")
    was_starting = world.submit(required_nodes="n3")
    world.schedule()
    waited, of_the_admin = world.submit(), world.submit()
    world.update(of_the_admin, user=ROOT, priority=0)
    world.cluster = restored(all_held(world.cluster))
    assert LaunchBatch(was_starting) not in outstanding(world.cluster)
    world.now_s += 600
    for node, jobs in (("n1", (goes_on,)), ("n2", ()), ("n3", ())):
        world.register(node, jobs=jobs, since_s=world.now_s)
    world.clean(has_ended)
    world.clean(was_starting)
    held = [has_ended, was_starting, waited]
    assert (world.schedule(), world.state(goes_on)) == ([], JobState.RUNNING)
    assert [world.job(each).reason for each in (*held, of_the_admin)] == [*[Reason.HELD_USER] * 3, Reason.HELD_ADMIN]
    for each in held:
        world.update(each, priority=UNLIMITED)
    assert sorted(world.schedule()) == held


def test_nodes_are_told_once_more_which_jobs_are_suspended_and_which_are_not():
    world = World()
    running, suspended = world.start(required_nodes="n1"), world.start(required_nodes="n2")
    world.do(c.SuspendJob(ROOT, Target(suspended), now_s=world.now_s))
    world.do(c.PauseTold(suspended, "n2", 1, now_s=world.now_s))
    assert outstanding(world.cluster) == ()
    assert set(outstanding(restored(world.cluster))) == {PauseJob(running, ("n1",)), PauseJob(suspended, ("n2",))}


def test_a_step_that_has_ended_since_keeps_the_next_one_back_no_longer_than_until_its_node_has_told():
    world = World(nodes=1)
    job = world.start()
    world.do(c.CreateStep(ALICE, job, StepSpec(), now_s=world.now_s))
    world.now_s += 60
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert world.cluster.steps[job].running, "it may be waiting for its prolog"
    world.cluster = restored(world.cluster)
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert not world.cluster.steps[job].running


def with_accounts(cluster, *rows, last_id):
    registry = cluster.own_registry.with_rows((Site("here", last_id=last_id), Association("here", "root", id=1), *rows))
    return cluster.with_(own_registry=registry)


def test_ids_that_the_history_has_of_the_replaced_state_go_to_nobody_else():
    backup = with_accounts(World().cluster, last_id=2)
    added = (
        Account("chem"), User("eve", 77, admin_level=3), Qos("fast", 2), WcKey("here", "eve", "key", 5),
        Association("here", "chem", id=3, parent="root"), Association("here", "chem", "eve", id=4, qos=("2",)),
    )  # fmt: skip
    later = with_accounts(backup, *added, Tres("gres/gpu", 1001), last_id=5).with_(next_reservation=9)
    after = restored(backup, later)
    registry = after.own_registry
    assert (registry.sites["here"].last_id, after.next_reservation, registry.tres["gres/gpu"].id) == (5, 9, 1001)
    assert {row.key for row in registry.rows_since(backup.own_registry) if row.deleted} == {row.key for row in added}
    assert (registry.qos["fast"].id, registry.associations[added[-1].key].id, registry.user_with(77)) == (2, 4, None)


def test_a_replaced_state_that_began_anew_brings_no_id_that_the_backup_has_given():
    empty = World().cluster
    backup = with_accounts(empty, Qos("slow", 2), Association("here", "arts", id=3, parent="root"), last_id=3)
    theirs = (
        Qos("fast", 2),
        Association("here", "chem", id=3, parent="root"),
        Association("here", "chem", "eve", id=4),
    )
    registry = restored(backup, with_accounts(empty, *theirs, last_id=4)).own_registry
    assert list(registry.rows_since(backup.own_registry)) == [Site("here", last_id=4)]


def test_a_token_that_was_revoked_since_the_backup_stays_so():
    now = Cluster()
    then = now.with_(join_tokens=now.join_tokens.set("leaked", JoinToken("leaked", 0, 1000, 5)))
    assert not restored(then, now).join_tokens
    assert "leaked" in restored(then).join_tokens
