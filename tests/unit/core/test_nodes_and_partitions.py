"""Tests for node states, partitions, reconfiguration and deterministic log replay."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import RULES, apply
from flurm.core.effects import (
    Done,
    LaunchBatch,
    PingNodes,
    Rejected,
    RequestRegistrationLater,
    RuleFailed,
    TerminateJob,
)
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, NodeFlag, NodeState, PartitionState, Reason, Refusal
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.tables import put_node
from flurm.core.recovery import outstanding_effects
from flurm.core.versions import NEWEST_VERSION
from tests.support.core.world import ALICE, EMPTY_CLUSTER, ROOT, World, rejection_code


def set_node_state(world: World, names: str, state: str, reason: str | None = None, user: int = ROOT):
    return world.do(c.UpdateNode(now_s=world.now_s, user_id=user, names=names, state=state, reason=reason))


def test_drained_node_keeps_running_jobs_and_gets_no_new_ones():
    world = World(nodes=1)
    running = world.start()
    assert set_node_state(world, "n1", "drain", "bad fan") == Done()
    world.submit()
    assert world.schedule() == []
    assert world.state(running) is JobState.RUNNING
    set_node_state(world, "n1", "resume")
    assert len(world.schedule()) == 1
    assert world.node("n1").reason is None


def test_a_node_that_goes_down_loses_its_jobs():
    world = World()
    requeueable, no_requeue = world.start(), world.start(requeue=False)
    set_node_state(world, "n1", "down", "burnt")
    assert (world.state(requeueable), world.state(no_requeue)) == (JobState.PENDING, JobState.NODE_FAIL)
    assert world.job(no_requeue).reason is Reason.NODE_DOWN
    assert (world.node("n1").used.cpus, world.node("n1").jobs) == (0, ())
    assert world.schedule() == [requeueable]
    assert world.job(requeueable).node_names == ("n2",)


def test_unresponsive_node_is_flagged_then_set_down():
    world = World()
    job_id = world.start()
    world.do(c.NodesMissing(now_s=1030, names=("n1",)))
    assert world.node("n1").flags & NodeFlag.NO_RESPOND
    assert world.state(job_id) is JobState.RUNNING
    world.do(c.NodesMissing(now_s=1090, names=("n1",), down=True))
    assert (world.node("n1").state, world.node("n1").reason) == (NodeState.DOWN, "Not responding")
    assert world.state(job_id) is JobState.PENDING
    world.register("n1")
    assert world.is_idle("n1")


@pytest.mark.parametrize(
    ("first", "second", "flag"), [("fail", "drain", NodeFlag.DRAIN), ("drain", "fail", NodeFlag.FAIL)]
)
def test_drain_and_fail_replace_each_other(first, second, flag):
    world = World()
    set_node_state(world, "n1", first, "noise")
    set_node_state(world, "n1", second, "bad fan")
    assert world.node("n1").flags == flag


def test_failing_node_keeps_reason_across_outage():
    world = World(settings=Settings(return_to_service=2))
    set_node_state(world, "n1", "fail", "bad fan")
    world.do(c.NodesMissing(now_s=1090, names=("n1",), down=True))
    assert world.node("n1").reason == "bad fan"
    world.register("n1")
    assert (world.node("n1").state, world.node("n1").reason) == (NodeState.IDLE, "bad fan")


def test_drained_node_keeps_reason_when_it_stops_responding():
    world = World()
    set_node_state(world, "n1", "drain", "bad fan")
    world.do(c.NodesMissing(now_s=1090, names=("n1",), down=True))
    assert (world.node("n1").state, world.node("n1").reason) == (NodeState.DOWN, "bad fan")
    world.register("n1")
    set_node_state(world, "n1", "resume")
    assert world.is_idle("n1")


@pytest.mark.parametrize("is_resumed", [False, True])
def test_future_node_becomes_idle_on_registration(is_resumed):
    world = World(nodes=1)
    world.cluster = put_node(world.cluster, world.node("n1").with_(state=NodeState.FUTURE))
    if is_resumed:
        assert set_node_state(world, "n1", "resume") == Done()
        assert world.node("n1").state is NodeState.UNKNOWN
    world.register("n1")
    assert world.is_idle("n1")


def test_returning_node_gets_no_jobs_until_lost_job_is_terminated():
    world = World(nodes=1)
    job_id = world.start()
    world.do(c.NodesMissing(now_s=1090, names=("n1",), down=True))
    world.register("n1")
    assert world.is_idle("n1") and TerminateJob(job_id, ("n1",)) in world.effects
    assert world.schedule() == []
    world.do(c.EpilogDone(now_s=1091, job_id=job_id, node="n1"))
    assert world.schedule() == [job_id]


def test_returning_node_that_still_runs_lost_job_stays_down_until_cleanup():
    world = World(nodes=1)
    job_id = world.start()
    world.do(c.NodesMissing(now_s=1090, names=("n1",), down=True))
    world.register("n1", jobs=(job_id,))
    assert TerminateJob(job_id, ("n1",)) in world.effects
    assert not world.is_idle("n1")
    assert not world.node("n1").flags & NodeFlag.NO_RESPOND
    assert world.schedule() == []
    world.do(c.EpilogDone(now_s=1091, job_id=job_id, node="n1"))
    assert PingNodes(("n1",)) in world.effects
    world.register("n1")
    assert world.is_idle("n1")
    assert world.schedule() == [job_id]


def test_a_node_whose_prolog_or_epilog_fails_gets_no_further_job():
    world = World(nodes=2)
    job_id = world.start(required_nodes="n1")
    facts = world.node("n1").facts
    command = c.RegisterNode(now_s=1010, name="n1", facts=facts, jobs=(job_id,), drain_reason="Prolog error")
    world.do(command)
    assert (world.node("n1").reason, world.node("n1").is_schedulable) == ("Prolog error", False)
    world.kill(job_id)
    world.do(c.EpilogDone(now_s=1011, job_id=job_id, node="n1", return_code=256))
    assert world.node("n1").reason == "Prolog error"
    other = world.start(required_nodes="n2")
    world.kill(other)
    world.do(c.EpilogDone(now_s=1012, job_id=other, node="n2", return_code=256))
    assert (world.node("n2").reason, world.node("n2").jobs) == ("Epilog error", ())


@pytest.mark.parametrize(("is_resumed", "reason"), [(True, "Epilog error"), (False, "broken")])
def test_late_epilog_failure_also_drains_node(is_resumed, reason):
    world = World(nodes=1)
    job_id = world.start()
    world.do(c.UpdateNode(now_s=1010, user_id=ROOT, names="n1", state="down", reason="broken"))
    if is_resumed:
        world.do(c.UpdateNode(now_s=1010, user_id=ROOT, names="n1", state="resume"))
    world.do(c.EpilogDone(now_s=1011, job_id=job_id, node="n1", return_code=256))
    assert (world.node("n1").reason, world.node("n1").is_schedulable) == (reason, False)


def test_launch_failure_holds_job_with_reason():
    world = World(nodes=1)
    job_id = world.start()
    world.requeue(job_id, user=ROOT, hold=True, launch_failed=True)
    world.finish_epilogs(job_id)
    assert (world.state(job_id), world.job(job_id).priority) == (JobState.PENDING, 0)
    assert world.job(job_id).reason_text == "launch failed requeued held"
    assert world.schedule() == []


def test_node_with_too_few_cpus_is_drained_until_fixed():
    world = World()
    world.register("n1", cpus=1)
    assert "Low CPUs" in (world.node("n1").reason or "")
    assert not world.node("n1").is_schedulable
    world.register("n1", cpus=2)
    assert world.node("n1").is_schedulable


def test_an_unknown_node_cannot_register():
    assert rejection_code(World().register("stranger")) is Refusal.NO_SUCH_NODE


def test_registration_resends_launches_and_terminates_unknown_jobs():
    world = World()
    unlaunched = world.submit()
    world.schedule()
    world.register("n1", jobs=(999,))
    assert set(world.effects) >= {LaunchBatch(unlaunched), TerminateJob(999, ("n1",))}


def test_job_missing_from_later_registration_is_requeued():
    world = World()
    job_id = world.start()
    world.register("n1", jobs=(), since_s=world.now_s)
    assert world.state(job_id) is JobState.RUNNING
    assert RequestRegistrationLater("n1", 1) in world.effects
    world.register("n1", jobs=(), since_s=world.now_s + 1)
    assert world.state(job_id) is JobState.PENDING
    assert not [effect for effect in world.effects if isinstance(effect, RequestRegistrationLater)]


def test_reregistration_delay_is_capped_for_slow_node_clock():
    world = World()
    world.start()
    world.register("n1", jobs=(), since_s=world.now_s - 7200)
    assert RequestRegistrationLater("n1", 60) in world.effects


def test_outstanding_effects_are_derived_from_state():
    world = World()
    launching = world.submit()
    world.schedule()
    ending = world.start()
    world.do(c.BatchEnded(now_s=1001, job_id=ending, node="n1", exit_status=0))
    assert set(outstanding_effects(world.cluster)) == {LaunchBatch(launching), TerminateJob(ending, ("n1",))}


def test_only_operators_change_nodes_and_partitions():
    world = World()
    assert rejection_code(set_node_state(world, "n1", "drain", "x", user=ALICE)) is Refusal.USER_ID_MISSING
    reply = world.do(c.UpdatePartition(now_s=1, user_id=ALICE, name="debug", state=PartitionState.DOWN))
    assert rejection_code(reply) is Refusal.USER_ID_MISSING
    assert rejection_code(set_node_state(world, "n9", "drain", "x")) is Refusal.INVALID_NODE_NAME
    assert rejection_code(set_node_state(world, "n1", "resume")) is Refusal.INVALID_NODE_STATE


def test_create_and_delete_partition():
    world = World()
    extra = Partition(name="extra", nodes="n[1-2]", is_default=True)
    assert world.do(c.CreatePartition(now_s=1, user_id=ROOT, partition=extra)) == Done()
    assert not world.cluster.partitions["debug"].is_default
    job_id = world.submit(hold=True)
    assert world.job(job_id).partition == "extra"
    assert rejection_code(world.do(c.DeletePartition(now_s=1, user_id=ROOT, name="extra"))) is Refusal.PARTITION_IN_USE
    world.kill(job_id)
    assert world.do(c.DeletePartition(now_s=1, user_id=ROOT, name="extra")) == Done()


def test_a_new_configuration_adds_and_removes_nodes_under_running_jobs():
    world = World(nodes=2)
    surviving = world.start(required_nodes="n2")
    lost = world.start(required_nodes="n1", requeue=False)
    nodes = tuple(Node(name=name, index=i, cpus=2, real_memory_mib=1000) for i, name in enumerate(["n2", "n3"]))
    partitions = (Partition(name="debug", nodes="ALL", is_default=True),)
    settings = world.cluster.settings
    world.do(c.Configure(now_s=1100, settings=settings, nodes=nodes, partitions=partitions, fingerprint="2"))
    assert world.cluster.node_order == ("n2", "n3")
    assert world.state(lost) is JobState.NODE_FAIL
    assert world.state(surviving) is JobState.RUNNING
    assert world.job(surviving).allocation.shares[0].node == 0
    assert world.node("n2").jobs == (surviving,)
    world.end(surviving)
    assert world.node("n2").used.cpus == 0


def reconfigure(world, nodes, partitions):
    """Reconfigure the cluster. `partitions` maps names to node lists, and the first is the default."""
    records = tuple(Node(name=name, index=i, cpus=2, real_memory_mib=1000) for i, name in enumerate(nodes))
    first = next(iter(partitions))
    partition_records = tuple(
        Partition(name=name, nodes=text, is_default=name == first) for name, text in partitions.items()
    )
    settings = world.cluster.settings
    world.do(c.Configure(now_s=1100, settings=settings, nodes=records, partitions=partition_records, fingerprint="2"))


def has_failed_without_requeue(world, job_id):
    return (world.state(job_id), world.job(job_id).reason, world.job(job_id).restarts) == (
        JobState.NODE_FAIL, Reason.NODE_DOWN, 0,
    )  # fmt: skip


def test_jobs_of_a_node_that_is_removed_fail_and_are_not_requeued():
    world = World(nodes=2)
    running = world.start(required_nodes="n1", requeue=True)
    pending = world.submit(required_nodes="n1", begin_s=9000)
    other = world.submit(required_nodes="n2", begin_s=9000)
    reconfigure(world, ["n2"], {"debug": "ALL", "long": "n2"})
    assert has_failed_without_requeue(world, running) and has_failed_without_requeue(world, pending)
    assert world.state(other) is JobState.PENDING


def test_removing_partition_fails_running_and_pending_jobs():
    world = World(nodes=2)
    running = world.start(partition="long", requeue=True)
    pending = world.submit(partition="long", begin_s=9000)
    elsewhere = world.start(partition="debug", required_nodes="n1")
    reconfigure(world, ["n1", "n2"], {"debug": "ALL"})
    assert has_failed_without_requeue(world, running) and has_failed_without_requeue(world, pending)
    assert world.state(elsewhere) is JobState.RUNNING
    world.finish_epilogs(running)
    assert world.node("n2").used.cpus == 0
    fresh = world.submit(partition="debug")
    assert world.schedule() == [fresh]


def test_pending_job_keeps_remaining_partitions():
    world = World(nodes=2)
    job_id = world.submit(partition="long,debug", begin_s=9000)
    reconfigure(world, ["n1", "n2"], {"debug": "ALL"})
    assert world.state(job_id) is JobState.PENDING
    assert (world.job(job_id).partition, world.job(job_id).spec.partitions) == ("debug", ("debug",))


def test_restart_with_same_config_keeps_runtime_changes():
    world = World()
    set_node_state(world, "n1", "drain", "why")
    world.do(c.UpdatePartition(now_s=1, user_id=ROOT, name="debug", state=PartitionState.DOWN))
    configured = world.log[0]
    restart = c.Configure(
        now_s=2000, settings=configured.settings, nodes=configured.nodes, partitions=configured.partitions,
        fingerprint="1", keep_changes=True,
    )  # fmt: skip
    world.do(restart)
    assert world.node("n1").flags & NodeFlag.DRAIN
    assert world.cluster.partitions["debug"].state is PartitionState.DOWN


def test_timeouts_wakeups_and_purges_become_due_with_time():
    world = World()
    limited = world.start(time_limit_min=1)
    later = world.submit(begin_s=5000)
    due_actions = find_due_work(world.cluster, world.job(limited).end_s)
    assert (due_actions.timed_out, due_actions.wake) == ((limited,), False)
    assert find_due_work(world.cluster, 5000).wake
    world.end(limited)
    assert find_due_work(world.cluster, world.now_s + world.cluster.settings.min_job_age_s).purgeable == (limited,)
    assert later in world.cluster.pending


def busy_world() -> World:
    world = World(nodes=3)
    array = world.submit(array="0-5%2")
    first = world.submit(min_nodes=2, num_tasks=2, min_cpus=2)
    world.submit(dependency=f"afterok:{first}", name="then")
    world.submit(hold=True)
    world.schedule()
    world.kill(f"{array}_5")
    set_node_state(world, "n3", "drain", "dust")
    for job_id in list(world.cluster.active)[:2]:
        world.end(job_id, 256)
    world.schedule()
    return world


def test_a_log_replays_to_the_same_bytes():
    world = busy_world()
    replayed = EMPTY_CLUSTER
    for command in world.log:
        replayed = apply(replayed, c.decode(c.encode(command))).cluster
    assert snapshot.dump(replayed) == snapshot.dump(world.cluster)


def test_snapshot_restores_state_and_indexes():
    world = busy_world()
    loaded = snapshot.load(snapshot.dump(world.cluster))
    assert loaded == world.cluster
    assert (loaded.pending, loaded.active, loaded.arrays) == (
        world.cluster.pending, world.cluster.active, world.cluster.arrays,
    )  # fmt: skip


def test_exception_in_rule_is_reported_and_changes_nothing(monkeypatch):
    def failing_rule(cluster, command):
        raise RuntimeError("bug")

    world = World()
    monkeypatch.setitem(RULES, c.WakeJobs, failing_rule)
    outcome = apply(world.cluster, c.WakeJobs(now_s=1))
    assert outcome.reply == Rejected(Refusal.INTERNAL)
    assert isinstance(outcome.effects[0], RuleFailed)
    assert outcome.cluster.jobs == world.cluster.jobs


def test_added_node_feature_is_valid_for_next_submission():
    world = World()
    assert world.submit_rejected(features="new") is Refusal.INVALID_FEATURE
    name = world.cluster.node_order[0]
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names=name, changes={"features": ["new"]}))
    assert world.submit(features="new")


@pytest.mark.parametrize(
    ("change", "names"), [("-n[1-2]", "n3"), ("-n1,+n1,-n3", "n1 n2"), ("+n9", None), ("-n1,n2", None), ("+", None)]
)
def test_partition_node_list_accepts_plus_and_minus(change, names):
    world = World(nodes=3)
    reply = world.do(c.UpdatePartition(now_s=world.now_s, user_id=0, name="debug", changes={"nodes": change}))
    actual = " ".join(world.cluster.names_in(world.cluster.partitions["debug"].node_mask))
    assert actual == (names or "n1 n2 n3")
    assert names or rejection_code(reply) is Refusal.INVALID_NODE_NAME


def test_a_failing_node_that_is_undrained_takes_jobs_again():
    world = World(nodes=1)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="fail", reason="fan"))
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="undrain"))
    job = world.submit()
    assert world.schedule() == [job]


@pytest.mark.parametrize("action", ["drain", "fail", "reboot"])
def test_state_idle_is_rejected_for_busy_out_of_service_node(action):
    world = World(nodes=1)
    running = world.start()
    if action == "reboot":
        world.do(c.RebootNodes(now_s=world.now_s, user_id=ROOT, names="n1"))
    else:
        set_node_state(world, "n1", action, "bad fan")
    before = world.node("n1")
    assert set_node_state(world, "n1", "idle") == Rejected(Refusal.INVALID_NODE_STATE, "n1 runs jobs: use State=RESUME")
    assert world.node("n1") == before
    world.end(running)
    assert set_node_state(world, "n1", "idle") == Done()
    assert world.node("n1").is_schedulable


def test_other_fields_are_updated_when_state_change_is_rejected():
    world = World()
    command = c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="resume", changes={"weight": 7})
    assert (world.do(command), world.node("n1").weight) == (Rejected(Refusal.INVALID_NODE_STATE), 7)


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "is_deleted"), [(5, False), (NEWEST_VERSION, True)])
def test_partition_with_only_completing_jobs_can_be_deleted(version, is_deleted):
    world = World(begin=EMPTY_CLUSTER.with_(machine_version=version))
    job = world.start(partition="long")
    world.kill(job)
    assert world.job(job).is_completing
    world.do(c.DeletePartition(now_s=world.now_s, user_id=ROOT, name="long"))
    assert ("long" not in world.cluster.partitions) == is_deleted
    world.start()
    world.finish_epilogs(job)
    assert world.is_idle("n2")


def test_requeued_job_keeps_its_partition_while_completing():
    world = World()
    world.requeue(world.start(partition="long"))
    assert rejection_code(world.do(c.DeletePartition(now_s=1, user_id=ROOT, name="long"))) is Refusal.PARTITION_IN_USE


def test_timed_out_job_keeps_its_partition_until_its_exit_code_is_known():
    world = World(settings=Settings(default_memory_per_cpu_mib=100, requeue_exit=(3,)))
    job = world.start(partition="long", time_limit_min=1)
    world.do(c.ExpireJobs(now_s=world.now_s + 600, ids=(job,), state=JobState.TIMEOUT))
    assert world.state(job) is JobState.TIMEOUT
    assert rejection_code(world.do(c.DeletePartition(now_s=1, user_id=ROOT, name="long"))) is Refusal.PARTITION_IN_USE
