"""Tests for dynamic nodes: joining, changing hardware, creation, deletion and rejoining."""

from typing import Any

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.apply import apply
from flurm.core.effects import Done, Rejected, Reply
from flurm.core.nodes.dynamic import unjoined_partitions
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.records.resources import Resources
from tests.support.core.world import ALICE, EMPTY_CLUSTER, ROOT, World, rejection_code


def make_world(max_nodes: int = 5, **options: Any) -> World:
    """Build a cluster with a partition `fast` for dynamic nodes that have feature `x`."""
    world = World(
        settings=Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, max_node_count=max_nodes), **options
    )
    world.do(c.CreatePartition(now_s=1000, user_id=ROOT, partition=Partition(name="fast", dynamic_features=("x",))))
    return world


def join_node(world: World, name: str = "d1", jobs: tuple[int, ...] = (), **fields: Any) -> Reply:
    """Register a dynamic node, by default with four CPUs and feature `x`."""
    fields = {
        "cpus": 4,
        "cores_per_socket": 4,
        "real_memory_mib": 2000,
        "features": ("x",),
        "declared": "one",
        **fields,
    }
    facts = NodeFacts(cpus=fields["cpus"], real_memory_mib=fields["real_memory_mib"])
    node = Node(name=name, index=0, flags=NodeFlag.DYNAMIC_NORM, **fields)
    return world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts, jobs=jobs, dynamic_node=node))


def delete_nodes(world: World, names: str, user: int = ROOT) -> Reply:
    return world.do(c.DeleteNodes(now_s=world.now_s, user_id=user, names=names))


def create_nodes(world: World, *names: str, state: NodeState = NodeState.FUTURE, user: int = ROOT) -> Reply:
    nodes = tuple(Node(name=name, index=0, state=state, real_memory_mib=1000, declared="created") for name in names)
    return world.do(c.CreateNodes(now_s=world.now_s, user_id=user, nodes=nodes))


def partition_nodes(world: World, partition: str) -> list[str]:
    return world.cluster.names_in(world.cluster.partitions[partition].node_mask)


def test_dynamic_node_joins_matching_partitions_and_runs_jobs():
    world = make_world()
    assert join_node(world) == Done()
    assert (partition_nodes(world, "debug"), partition_nodes(world, "fast"), partition_nodes(world, "long")) == (
        ["n1", "n2", "d1"],
        ["d1"],
        ["n2"],
    )
    job_id = world.start(partition="fast", min_cpus=4, num_tasks=4)
    assert world.job(job_id).node_names == ("d1",)


def test_node_joins_requested_partitions_including_later_ones():
    world = make_world()
    assert join_node(world, features=(), partitions=("fast", "late")) == Done()
    assert (partition_nodes(world, "fast"), partition_nodes(world, "long")) == (["d1"], ["n2"])
    world.do(c.CreatePartition(now_s=1000, user_id=ROOT, partition=Partition(name="late", nodes="n1")))
    assert partition_nodes(world, "late") == ["n1", "d1"]
    join_node(world, features=(), partitions=("long",))
    assert (partition_nodes(world, "fast"), partition_nodes(world, "late"), partition_nodes(world, "long")) == (
        [],
        ["n1"],
        ["n2", "d1"],
    )


def test_configured_node_ignores_requested_partitions():
    world = make_world()
    assert join_node(world, "n1", partitions=("long",)) == Done()
    assert partition_nodes(world, "long") == ["n2"]
    join_node(world, "d1", partitions=("long",))
    node = Node(name="d1", index=0, cpus=2, real_memory_mib=500)
    partition = Partition(name="long", nodes="n2")
    command = c.Configure(
        now_s=1001, settings=world.cluster.settings, fingerprint="2", nodes=(node,), partitions=(partition,)
    )
    after = apply(world.cluster, command).cluster
    assert after.names_in(after.partitions["long"].node_mask) == []


def test_unjoinable_partitions_are_reported_with_reason():
    world = make_world()
    reasons = unjoined_partitions(world.cluster, Node(name="d1", index=0, partitions=("fast", "nope")))
    assert reasons == {"nope": "there is no such partition"}
    reasons = unjoined_partitions(world.cluster, Node(name="n1", index=0, partitions=("debug", "long")))
    assert list(reasons) == ["long"]
    assert "the configuration names this node" in reasons["long"]


def test_max_node_count_limits_joins():
    world = make_world(max_nodes=3)
    assert join_node(world, "d1") == Done()
    assert rejection_code(join_node(world, "d2")) is Refusal.NO_SUCH_NODE
    assert "d2" not in world.cluster.nodes
    delete_nodes(world, "d1")
    assert join_node(world, "d2") == Done()


def test_dynamic_nodes_require_max_node_count():
    assert rejection_code(join_node(make_world(max_nodes=0))) is Refusal.NO_SUCH_NODE


def test_dynamic_registration_does_not_change_configured_node():
    world = make_world()
    assert join_node(world, "n1", cpus=8) == Done()
    assert (world.node("n1").cpus, world.node("n1").flags) == (2, NodeFlag.NONE)


def test_rejoining_with_more_cpus_makes_them_available():
    world = make_world()
    join_node(world)
    join_node(world, cpus=8, cores_per_socket=8)
    assert world.job(world.start(partition="fast", min_cpus=8, num_tasks=8)).allocation.held.cpus == 8


def test_rejoining_with_fewer_cpus_than_allocated_drains_node_until_idle():
    world = make_world()
    join_node(world)
    job_id = world.start(partition="fast", min_cpus=3, num_tasks=3)
    join_node(world, cpus=2, jobs=(job_id,))
    assert (world.node("d1").cpus, world.node("d1").is_schedulable) == (4, False)
    assert (world.node("d1").reason or "").startswith("Low socket*core*thread count, Low CPUs")
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job_id, node="d1", exit_status=0))
    world.do(c.EpilogDone(now_s=world.now_s, job_id=job_id, node="d1"))
    join_node(world, cpus=2)
    assert (world.node("d1").cpus, world.node("d1").is_schedulable, world.node("d1").reason) == (2, True, None)


def test_admin_changes_persist_until_node_definition_changes():
    world = make_world()
    join_node(world)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="d1", changes={"weight": 9, "features": ["y"]}))
    assert partition_nodes(world, "fast") == []
    join_node(world)
    assert (world.node("d1").weight, world.node("d1").features) == (9, ("y",))
    join_node(world, declared="two", weight=3)
    assert (world.node("d1").weight, partition_nodes(world, "fast")) == (3, ["d1"])


def test_delete_skips_busy_nodes_and_removes_idle_ones():
    world = make_world()
    join_node(world, "d1")
    join_node(world, "d2", features=())
    job_id = world.start(partition="fast")
    reply = delete_nodes(world, "d[1-2],nope")
    assert reply == Rejected(Refusal.NODES_BUSY, "failed to delete nodes d1,nope")
    assert world.cluster.node_order == ("n1", "n2", "d1")
    assert world.state(job_id) is JobState.RUNNING


def test_allocations_survive_node_renumbering_after_delete():
    world = make_world()
    join_node(world, "d1", features=())
    join_node(world, "d2")
    job_id = world.start(partition="fast")
    assert delete_nodes(world, "d1") == Done()
    assert world.cluster.names_in(world.job(job_id).allocation.node_mask) == ["d2"]
    assert partition_nodes(world, "fast") == ["d2"]
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job_id, node="d2", exit_status=0))
    world.do(c.EpilogDone(now_s=world.now_s, job_id=job_id, node="d2"))
    assert (world.node("d2").used.cpus, world.state(job_id)) == (0, JobState.COMPLETED)


def test_plan_from_before_node_deletion_is_discarded():
    world = make_world()
    job_id = world.submit()
    stale = world.cluster.shape_version
    start = c.StartDecision(job_id, Allocation((NodeShare(0, 1, Resources(1, 100)),)), "debug")
    delete_nodes(world, "n1")
    world.do(c.ApplyPlan(now_s=world.now_s, starts=(start,), shape_version=stale))
    assert world.state(job_id) is JobState.PENDING
    assert world.schedule() == [job_id]


def test_deleted_node_is_unknown_until_it_rejoins():
    world = make_world()
    join_node(world)
    assert delete_nodes(world, "d1") == Done()
    assert rejection_code(world.register("d1")) is Refusal.NO_SUCH_NODE
    assert join_node(world) == Done()
    assert world.is_idle("d1")


def test_job_requiring_deleted_node_waits_for_rejoin():
    world = make_world()
    join_node(world)
    delete_nodes(world, "n2")
    waiting = world.submit(required_nodes="d1", hold=False)
    delete_nodes(world, "d1")
    assert world.schedule() == []
    join_node(world)
    assert world.schedule() == [waiting]


def test_only_operators_create_and_delete_nodes():
    world = make_world()
    assert (
        rejection_code(delete_nodes(world, "n1", ALICE))
        is rejection_code(create_nodes(world, "f1", user=ALICE))
        is Refusal.USER_ID_MISSING
    )


def test_a_created_node_waits_for_its_daemon():
    world = make_world()
    assert create_nodes(world, "f1") == Done()
    assert world.submit(required_nodes="f1") and world.schedule() == []
    join_node(world, "f1")
    assert world.is_idle("f1") and len(world.schedule()) == 1


def test_creating_multiple_nodes_is_atomic():
    world = make_world(max_nodes=4)
    assert rejection_code(create_nodes(world, "f1", "f2", "f3")) is Refusal.INVALID_NODE_COUNT
    assert rejection_code(create_nodes(world, "f1", "n1")) is Refusal.INVALID_NODE_NAME
    assert world.cluster.node_order == ("n1", "n2")


def test_dynamic_nodes_survive_snapshot_and_reconfigure():
    world = make_world()
    join_node(world)
    job_id = world.start(partition="fast")
    restored = snapshot.load(snapshot.dump(world.cluster))
    assert (restored.nodes, restored.partitions) == (world.cluster.nodes, world.cluster.partitions)
    configured = c.Configure(
        now_s=1001, settings=world.cluster.settings, fingerprint="2",
        nodes=(Node(name="n2", index=0, cpus=2, real_memory_mib=1000),),
        partitions=(Partition(name="debug", nodes="ALL"), Partition(name="fast", dynamic_features=("x",))),
    )  # fmt: skip
    after = apply(restored, configured).cluster
    assert after.node_order == ("n2", "d1")
    assert after.names_in(after.partitions["fast"].node_mask) == ["d1"]
    assert after.names_in(after.jobs[job_id].allocation.node_mask) == ["d1"]


def test_dynamic_node_becomes_static_when_configured():
    world = make_world()
    join_node(world)
    node = Node(name="d1", index=0, cpus=2, real_memory_mib=500, weight=4)
    command = c.Configure(now_s=1001, settings=world.cluster.settings, fingerprint="2", nodes=(node,), partitions=())
    updated = apply(world.cluster, command).cluster.nodes["d1"]
    assert (updated.cpus, updated.weight, updated.flags, updated.state) == (2, 4, NodeFlag.NONE, NodeState.IDLE)


def test_a_log_with_dynamic_nodes_replays_to_the_same_cluster():
    world = make_world()
    join_node(world)
    create_nodes(world, "f1")
    world.start(partition="fast")
    delete_nodes(world, "n1")
    cluster = EMPTY_CLUSTER
    for command in world.log:
        cluster = apply(cluster, c.decode(c.encode(command))).cluster
    assert snapshot.dump(cluster) == snapshot.dump(world.cluster)
