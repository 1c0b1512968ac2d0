"""Reboots for jobs: --reboot and the changeable features of node_features/helpers."""

import pytest

from flurm.config.errors import ConfigError
from flurm.config.feature_helpers import read_helpers_conf
from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import LaunchBatch, RebootNode
from flurm.core.nodes.job_boot_tick import is_tick_due
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import FeatureHelper, HelperSettings
from flurm.core.records.power import PowerSaving
from flurm.core.recovery import outstanding_effects
from flurm.core.select.changeable_features import matching_nodes
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import dispatch_request, make_job_description, make_request_context
from tests.support.core.world import ALICE, BOB, World, spec_and_script

HELPERS = HelperSettings(
    (FeatureHelper("a", "/h"), FeatureHelper("b", "/h"), FeatureHelper("r", "/r", True)), (("a", "b"),)
)


def make_world(nodes=1, helpers=HELPERS, **settings):
    world = World(
        nodes, settings=Settings(default_memory_per_cpu_mib=100, can_reboot=True, feature_helpers=helpers, **settings)
    )
    for name in world.cluster.node_order:
        register(world, "a", name=name)
    return world


def register(world, *active, name="n1", has_booted=True):
    world.now_s += 10
    facts = world.node(name).facts.with_(helper_features=("a", "b", "r"), active_helper_features=active)
    world.do(c.RegisterNode(name, facts.with_(boot_s=world.now_s) if has_booted else facts, now_s=world.now_s))
    tick(world)


def tick(world):
    if is_tick_due(world.cluster, world.now_s):
        world.do(c.RebootTick(now_s=world.now_s))


def allocate(world, **options):
    job = world.submit(**options)
    assert world.schedule() == [job]
    tick(world)
    return job


def request(world, uid, **fields):
    record, context = (
        make_job_description(user_id=uid, group_id=uid, **fields),
        make_request_context(uid, state=world.cluster),
    )
    return dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, context)


@pytest.mark.parametrize("options", [{"reboot": True}, {"features": "b"}])
def test_job_is_launched_only_after_its_node_has_rebooted(options):
    job = allocate(world := make_world(), **options)
    assert RebootNode("n1") in world.effects
    register(world, "b", has_booted=False)
    world.do(c.NodesMissing(("n1",), down=True, now_s=world.now_s))
    assert world.job(job).awaits_power_up
    register(world, "b")
    assert LaunchBatch(job) in world.effects and world.job(job).start_s == world.now_s


def test_features_of_a_forecast_do_not_reach_the_real_cluster():
    world, wanted = make_world(), (frozenset({"b"}),)
    forecast = WhatIfSimulation(world.cluster, world.now_s)
    facts = world.node("n1").facts.with_(active_helper_features=("b",))
    forecast.execute(c.RegisterNode("n1", facts, now_s=world.now_s))
    register(world, "r", has_booted=False)
    assert [matching_nodes(state.cluster, wanted) for state in (forecast, world)] == [(1, 0), (0, 1)]


def test_node_with_the_feature_active_is_preferred():
    register(world := make_world(3), "b", name="n3")
    assert world.job(allocate(world, features="b")).node_names == ("n3",) and not world.cluster.rebooting


def test_busy_node_is_not_rebooted_and_later_jobs_do_not_delay_the_reboot():
    world = make_world()
    first, job = world.start(time_limit_min=5), world.submit(features="b")
    world.submit(time_limit_min=30)
    assert world.schedule() == []
    world.end(first)
    assert world.schedule() == [job]


def test_small_jobs_share_one_reboot():
    world = make_world(2)
    jobs = [world.submit(features="b") for _ in range(2)]
    assert world.schedule() + world.schedule() == jobs
    assert list(world.cluster.rebooting) == ["n1"] and all(world.job(job).awaits_power_up for job in jobs)


def test_rebootless_feature_needs_only_a_registration():
    job = allocate(world := make_world(reboot_program="/stub"), features="r")
    assert RebootNode("n1") in world.effects
    register(world, "a", "r", has_booted=False)
    assert LaunchBatch(job) in world.effects


def test_node_that_returns_without_the_feature_is_drained():
    job = allocate(world := make_world(), features="b")
    register(world, "a")
    assert world.state(job).name == "PENDING" and world.node("n1").reason == "Features not active after reboot: b"


@pytest.mark.parametrize(("options", "limit_s"), [({"reboot": True}, 60), ({"features": "b"}, 300)])
def test_overdue_node_is_set_down_but_not_just_after_a_failover(options, limit_s):
    job = allocate(world := make_world(), **options)
    world.now_s += limit_s + 1
    assert not is_tick_due(world.cluster, world.now_s - 1) and not is_tick_due(world.cluster, world.now_s, world.now_s)
    tick(world)
    assert world.state(job).name == "PENDING" and world.node("n1").reason == "ResumeTimeout reached"


def test_new_leader_repeats_only_an_undelivered_request():
    allocate(world := make_world(), reboot=True)
    assert RebootNode("n1") in outstanding_effects(snapshot.load(snapshot.dump(world.cluster)))
    world.do(c.RebootSent(name="n1", issued_s=world.now_s, now_s=world.now_s))
    assert RebootNode("n1") not in outstanding_effects(snapshot.load(snapshot.dump(world.cluster)))


def test_controller_program_gets_the_features_and_is_not_repeated_for_returned_nodes():
    job = allocate(world := make_world(2, reboot_program="/stub"), features="b", min_nodes=2)
    assert [run.arguments for run in world.cluster.programs.values()] == [("n1,n2", "b")]
    register(world, "b")
    assert [run.arguments for run in world.cluster.programs.values()] == [("n2", "b")]
    register(world, "b", name="n2")
    assert LaunchBatch(job) in world.effects and not world.cluster.programs


def test_reboot_is_dropped_if_the_job_is_cancelled_first():
    job = (world := make_world()).submit(features="b")
    world.schedule()
    world.kill(job)
    tick(world)
    assert not world.cluster.rebooting and world.node("n1").active_features == ("a",)


def test_reconfiguration_keeps_the_reported_features():
    world = make_world()
    world.do(world.log[0].with_(fingerprint="2"))
    assert (world.node("n1").features, world.node("n1").active_features) == (("a", "b", "r"), ("a",))


@pytest.mark.parametrize("text", ["a&b", "(a&b)|r", "[a|b]", "b*1", "&".join(f"(a|x{i})" for i in range(6))])
def test_invalid_constraint_is_rejected(text):
    assert request(make_world(), ALICE, features=text).code is Refusal.INVALID_FEATURE


def test_only_listed_users_change_features():
    world = make_world(2, HELPERS.with_(allowed_users=(str(ALICE),)))
    assert request(world, BOB, features="b").code is Refusal.INVALID_FEATURE
    assert request(world, ALICE, features="b").command.spec.is_boot_user
    allocate(world, features="b", is_boot_user=True, exclusive=0)
    assert not request(world, BOB, features="b").command.spec.is_boot_user
    world.submit(user=BOB, features="b")
    assert world.schedule() == []


def test_ordinary_user_cannot_request_a_reboot():
    world = make_world()
    assert request(world, 0, reboot=1).command.spec.exclusive == 0
    assert request(world, ALICE, reboot=1).code is Refusal.ACCESS_DENIED
    record = wire.JobDescription(job_id_str=str(world.submit()), reboot=1)
    context = make_request_context(ALICE, state=world.cluster)
    assert dispatch_request(MessageType.REQUEST_UPDATE_JOB, record, context).code is Refusal.ACCESS_DENIED


def test_heterogeneous_job_waits_for_the_reboot_of_a_later_component():
    world = make_world(2)
    first, second = (c.SubmitJob(now_s=world.now_s, **spec_and_script(user_id=ALICE, features=name)) for name in "ab")
    world.do(first.with_(other_components=(second,)))
    assert [world.job(job).awaits_power_up for job in world.schedule()] == [True, True]


@pytest.mark.parametrize(("active", "reboots"), [("a", True), ("b", False)])
def test_sleeping_node_reboots_only_if_it_powers_up_without_the_feature(active, reboots):
    world = make_world(power=PowerSaving(resume_program="/up", suspend_program="/down"))
    world.do(c.UpdateNode(now_s=world.now_s, user_id=0, names="n1", state="power_down"))
    for _ in range(2):
        world.do(c.PowerSaveTick(now_s=world.now_s))
        world.do(c.ProgramDone(world.node("n1").power_run, now_s=world.now_s))
        world.now_s += 1000
    job = allocate(world, features="b")
    world.do(c.PowerSaveTick(now_s=world.now_s))
    register(world, active)
    assert (RebootNode("n1") if reboots else LaunchBatch(job)) in world.effects


def test_helpers_conf_is_read_as_windows_saves_it(tmp_path):
    lines = (
        "\ufeffFeature=a,b Helper=/h # x",
        "feature=r helper=/r Flags=Rebootless",
        "MutuallyExclusive=a,b",
        "ExecTime=3",
    )
    (path := tmp_path / "helpers.conf").write_text("\r\n".join(lines))
    assert read_helpers_conf(path) == HELPERS.with_(exec_time_s=3)


def test_wrong_helpers_conf_line_is_named(tmp_path):
    (path := tmp_path / "helpers.conf").write_text("BootTime=5\nFeature=a\n")
    with pytest.raises(ConfigError, match=r":2.*Helper"):
        read_helpers_conf(path)
