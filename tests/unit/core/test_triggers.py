"""Tests for setting, firing and clearing triggers (strigger)."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.triggers import Trigger
from flurm.core.records.triggers import TriggerKind as K
from flurm.core.records.triggers import TriggerResource as R
from flurm.core.scripts import triggers
from flurm.core.snapshot import dump, load
from flurm.core.versions import NEWEST_VERSION
from tests.support.call_count import count_calls
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code


def make_trigger(kind, resource=R.NODE, resource_id="*", **fields):
    return Trigger(
        id=0, resource=resource, kind=int(kind), program="/bin/tell", user_id=0, resource_id=resource_id, **fields
    )


def set_trigger(world, new_trigger, user=ROOT):
    return world.do(c.SetTrigger(now_s=world.now_s, user_id=user, trigger=new_trigger))


def run_triggers(world, seconds=30):
    """Advance the clock and return the first argument of each trigger program that ran as root."""
    runs = []
    for _ in range(seconds):
        world.now_s += 1
        if triggers.is_tick_due(world.cluster, world.now_s):
            world.do(c.RunTriggers(now_s=world.now_s))
        for number in sorted(world.cluster.programs):
            run = world.cluster.programs[number]
            runs.append((run.programs[0], run.user_id, run.arguments))
            world.do(c.ProgramDone(now_s=world.now_s, id=number))
    return [arguments[0] for program, user, arguments in runs if (program, user) == ("/bin/tell", ROOT)]


def set_node_state(world, names, state, reason="x"):
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names=names, state=state, reason=reason))


def test_nodes_that_go_down_together_fire_trigger_once():
    world = World(nodes=4)
    set_trigger(world, make_trigger(K.DOWN))
    set_node_state(world, "n2", "down")
    world.now_s += 1
    set_node_state(world, "n4", "down")
    assert run_triggers(world) == ["n[2,4]"]
    assert not world.cluster.triggers
    set_node_state(world, "n1", "down")
    assert run_triggers(world) == []


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "names"), [(1, "n9,n[10-11]"), (NEWEST_VERSION, "n[9-11]")])
def test_node_numbers_of_different_width_share_one_range(version, names):
    world = World(nodes=11)
    world.cluster = world.cluster.with_(machine_version=version)
    set_trigger(world, make_trigger(K.DOWN))
    set_node_state(world, "n[9-11]", "down")
    assert run_triggers(world) == [names]


def test_permanent_trigger_fires_repeatedly():
    world = World(nodes=2)
    set_trigger(world, make_trigger(K.DOWN, permanent=True))
    set_node_state(world, "n1", "down")
    assert run_triggers(world) == ["n1"]
    set_node_state(world, "n2", "down")
    assert run_triggers(world) == ["n2"]


@pytest.mark.parametrize(
    ("kind", "states"),
    [
        (K.UP, ["down", "resume"]),
        (K.DRAINED, ["drain"]),
        (K.FAIL, ["fail"]),
        (K.RESUME, ["drain", "resume"]),
    ],
)
def test_node_state_change_fires_matching_trigger(kind, states):
    world = World(nodes=2)
    for state in states[:-1]:
        set_node_state(world, "n2", state)
    set_trigger(world, make_trigger(kind))
    set_node_state(world, "n2", states[-1])
    assert run_triggers(world) == ["n2"]


def test_drained_trigger_fires_after_last_job_ends():
    world = World(nodes=1)
    job_id = world.start()
    set_trigger(world, make_trigger(K.DRAINED))
    set_node_state(world, "n1", "drain")
    assert run_triggers(world) == []
    world.end(job_id)
    assert run_triggers(world) == ["n1"]


def test_trigger_fires_only_for_listed_nodes():
    world = World(nodes=3)
    set_trigger(world, make_trigger(K.DOWN, resource_id="n[1-2]"))
    set_node_state(world, "n3", "down")
    assert run_triggers(world) == []
    set_node_state(world, "n2", "down")
    assert run_triggers(world) == ["n2"]


def test_idle_trigger_fires_after_offset():
    world = World(nodes=2)
    world.start()
    set_trigger(world, make_trigger(K.IDLE, offset_s=20))
    assert run_triggers(world, seconds=14) == []
    assert run_triggers(world, seconds=10) == ["n2"]


def test_offset_delays_trigger_program():
    world = World(nodes=2)
    set_trigger(world, make_trigger(K.DOWN, offset_s=60))
    set_node_state(world, "n1", "down")
    assert run_triggers(world, seconds=50) == []
    assert run_triggers(world, seconds=30) == ["n1"]


def test_fired_trigger_can_be_set_again_during_offset_unless_permanent():
    world, once, always = (
        World(nodes=2),
        make_trigger(K.DOWN, offset_s=60),
        make_trigger(K.DOWN, offset_s=60, permanent=True),
    )
    set_trigger(world, once)
    set_trigger(world, always)
    set_node_state(world, "n1", "down")
    assert run_triggers(world) == []
    assert set_trigger(world, once) == Done()
    assert rejection_code(set_trigger(world, always)) is Refusal.TRIGGER_DUPLICATE
    set_node_state(world, "n2", "down")
    assert run_triggers(world, seconds=90) == ["n1", "n1", "n2"]


def test_job_time_and_fini_triggers_fire():
    world = World()
    job_id = world.start(time_limit_min=1)
    set_trigger(world, make_trigger(K.TIME, R.JOB, str(job_id), offset_s=-30))
    set_trigger(world, make_trigger(K.FINI, R.JOB, str(job_id)))
    assert run_triggers(world, seconds=29) == []
    assert run_triggers(world, seconds=5) == [str(job_id)]
    world.end(job_id)
    assert run_triggers(world) == [str(job_id)]
    assert not world.cluster.triggers


def test_job_node_triggers_are_removed_when_job_ends():
    world = World(nodes=2)
    job_id = world.start(min_nodes=1)
    set_trigger(world, make_trigger(K.DOWN, R.JOB, str(job_id)))
    set_trigger(world, make_trigger(K.UP, R.JOB, str(job_id)))
    set_node_state(world, "n2", "down")
    assert run_triggers(world) == []
    world.end(job_id)
    assert (run_triggers(world), len(world.cluster.triggers)) == ([], 0)


def test_failover_and_reconfig_triggers_pass_event_name():
    world = World()
    set_trigger(world, make_trigger(K.PRI_CTLD_FAIL, R.SLURMCTLD))
    set_trigger(world, make_trigger(K.RECONFIG))
    world.do(c.ControllerEvent(now_s=world.now_s, kinds=int(K.PRI_CTLD_FAIL | K.BU_CTLD_AS_CTRL)))
    assert run_triggers(world) == ["primary_slurmctld_failure"]
    set_node_state(world, "n1", "drain")
    assert run_triggers(world) == ["reconfig"]


def test_users_can_set_triggers_only_if_enabled():
    world = World()
    assert rejection_code(set_trigger(world, make_trigger(K.DOWN), user=ALICE)) is Refusal.ACCESS_DENIED
    world = World(settings=Settings(user_triggers=True))
    assert set_trigger(world, make_trigger(K.DOWN), user=ALICE) == Done()
    assert world.cluster.triggers[1].user_id == ALICE


def test_invalid_or_duplicate_trigger_is_rejected():
    world = World()
    job_id = world.start()
    assert rejection_code(set_trigger(world, make_trigger(K.DOWN, resource_id="nope"))) is Refusal.INVALID_NODE_NAME
    assert rejection_code(set_trigger(world, make_trigger(K.FINI, R.JOB, "999"))) is Refusal.INVALID_JOB_ID
    world.end(job_id)
    assert rejection_code(set_trigger(world, make_trigger(K.TIME, R.JOB, str(job_id)))) is Refusal.ALREADY_DONE
    set_trigger(world, make_trigger(K.DOWN))
    assert rejection_code(set_trigger(world, make_trigger(K.DOWN))) is Refusal.TRIGGER_DUPLICATE


def test_clear_by_id_job_or_owner_checks_permission():
    world = World(settings=Settings(user_triggers=True, default_memory_per_cpu_mib=100))
    job_id = world.start()
    set_trigger(world, make_trigger(K.DOWN), user=ALICE)
    set_trigger(world, make_trigger(K.FINI, R.JOB, str(job_id)), user=ALICE)
    set_trigger(world, make_trigger(K.UP), user=BOB)

    def clear(user, **filters):
        return world.do(c.ClearTriggers(now_s=world.now_s, user_id=user, **filters))

    assert rejection_code(clear(BOB, id=1)) is Refusal.ACCESS_DENIED
    assert rejection_code(clear(ROOT, id=99)) is Refusal.NO_SUCH_PROCESS
    assert (clear(ROOT, job_id=job_id), sorted(world.cluster.triggers)) == (Done(), [1, 3])
    assert (clear(ALICE, owner=ALICE), sorted(world.cluster.triggers)) == (Done(), [3])


def test_triggers_and_pending_events_survive_snapshot():
    world = World(nodes=2)
    set_trigger(world, make_trigger(K.DOWN))
    set_node_state(world, "n1", "down")
    world.cluster = load(dump(world.cluster))
    assert run_triggers(world) == ["n1"]


@pytest.mark.parametrize("resource", [R.NODE, R.SLURMCTLD, R.OTHER, 0])
def test_trigger_with_malformed_hostlist_is_rejected(resource):
    world = World()
    assert (
        rejection_code(set_trigger(world, make_trigger(K.IDLE, resource=resource, resource_id="n[")))
        is Refusal.INVALID_NODE_NAME
    )


def test_malformed_legacy_trigger_does_not_block_others():
    world = World()
    old = make_trigger(K.IDLE | K.DOWN, resource=R.OTHER, resource_id="n[").with_(id=7)
    world.cluster = world.cluster.with_(triggers=world.cluster.triggers.set(7, old), next_trigger=8)
    set_trigger(world, make_trigger(K.DOWN))
    set_node_state(world, "n2", "down")
    assert run_triggers(world) == ["n2"]


def test_single_node_trigger_cost_is_independent_of_down_node_count():
    def measure_calls(nodes):
        world = World(nodes=nodes)
        set_trigger(world, make_trigger(K.DOWN, resource_id="n1"))
        set_node_state(world, f"n[1-{nodes}]", "down")
        call_count = count_calls(lambda: run_triggers(world))
        assert not world.cluster.triggers
        return call_count

    assert measure_calls(200) < measure_calls(4) + 100
