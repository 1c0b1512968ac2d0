"""Nodes that were deleted, or whose address now belongs to another node."""

import time
from types import SimpleNamespace

import pytest

from actors.flurmd.registrar import Registrar, State
from flurm.bridge.handler_results import ManagerCall
from flurm.config import Config
from flurm.controller.agent.node_rpcs import AgentTask, TaskKind, TaskRun
from flurm.core import commands as c
from flurm.core.nodes.heartbeats.daemon_identity import needs_verification
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.nodes import Node, NodeFacts
from flurm.net import rpc
from flurm.node.daemon import messages as flurmd_messages
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.inventory import detect_hardware
from flurm.slurm.launch.spec import StepKey
from protocol import messages as wire
from protocol.constants import BATCH_STEP, MessageType
from protocol.errno import Errno
from protocol.registration_flags import FLURMD_FLAG
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import dispatch_request, make_request_context
from tests.support.core.world import ROOT, World, rejection_code

FACTS = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=True, supervises_runs=True)


def join(world, name, address="10.0.0.1", **fields):
    node = Node(name, 0, address=address, cpus=2, real_memory_mib=1000, **fields)
    world.do(c.RegisterNode(name, FACTS, dynamic_node=node, now_s=world.now_s))


def make_world(version=None):
    world = World()
    world.cluster = world.cluster.with_(
        settings=world.cluster.settings.with_(max_node_count=9),
        machine_version=version or world.cluster.machine_version,
    )
    join(world, "old")
    return world


def start_task(world, kind, name, job_id=0):
    env = SimpleNamespace(clock=time, config=Config(), node_uids={}, authority=SimpleNamespace(launch_signer=None))
    env.published = SimpleNamespace(registered_s={})
    return TaskRun(AgentTask(kind, name, job_id), 0, world.cluster, env, (results := []).append), results


@pytest.mark.parametrize("kind", [TaskKind.PING, TaskKind.REGISTER, TaskKind.PROBE, TaskKind.TERMINATE])
def test_nothing_is_sent_to_a_node_whose_address_was_reused(kind):
    join(world := make_world(), "new")
    exchange, results = start_task(world, kind, "old", 7)
    assert exchange.advance() is None
    assert (results[0].reached, results[0].is_host_up) == (False, False)
    assert [world.node(name).is_up for name in ("old", "new")] == [False, True]


@pytest.mark.parametrize("place", [{"address": "10.0.0.2"}, {"port": 7000}])
def test_node_at_another_address_or_port_displaces_nobody(place):
    join(world := make_world(), "new", **place)
    assert world.node("old").is_up and not world.node("old").is_displaced


def test_displaced_node_keeps_its_job_at_a_new_address():
    job_id = (world := make_world()).start(required_nodes="old")
    join(world, "new")
    moved = c.RegisterNode("old", FACTS, (job_id,), reached_at=("10.0.0.2", "old"), now_s=world.now_s)
    assert not needs_verification(moved.with_(no_controller_contact=True), world.node("old"), was_requested=False)
    world.do(moved)
    assert world.node("old").is_up and not world.node("old").is_displaced
    assert world.state(job_id) is JobState.RUNNING


def test_address_belongs_to_the_node_that_registered_there_last():
    join(world := make_world(), "new")
    join(world, "old")
    assert [world.node(name).is_displaced for name in ("old", "new")] == [False, True]


@pytest.mark.old_machine_version
def test_version_6_ignores_a_reused_address():
    join(world := make_world(version=6), "new")
    assert not world.node("old").flags & NodeFlag.NO_RESPOND


@pytest.mark.parametrize(("name", "is_reached"), [("n1", True), (None, True), ("n2", False)])
def test_ping_that_another_node_answers_is_missed(name, is_reached):
    exchange, results = start_task(World(), TaskKind.PROBE, "n1")
    exchange.advance()
    exchange.advance(rpc.RpcResponse(None, MessageType.RESPONSE_PING_SLURMD, wire.PingResponse(node_name=name)))
    assert results[0].reached is is_reached


def report_job(world, job_id):
    steps = [wire.StepId(job_id=job_id, step_id=BATCH_STEP)]
    record = wire.NodeRegistration(node_name="old", flags=FLURMD_FLAG, step_id=steps)
    context = make_request_context(ROOT, state=world.cluster)
    result = dispatch_request(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, context)
    return rejection_code(world.do(result.command) if isinstance(result, ManagerCall) else result)


def test_deleted_node_is_told_to_end_only_jobs_of_this_cluster():
    job_id = (world := make_world()).start(required_nodes="old")
    world.do(c.NodesMissing(("old",), down=True, now_s=world.now_s))
    world.do(c.DeleteNodes(user_id=ROOT, names="old", now_s=world.now_s))
    assert report_job(world, job_id) is Refusal.DUPLICATE_JOB_ID
    assert report_job(world, job_id + 1) is Refusal.NO_SUCH_NODE


@pytest.mark.parametrize("due_to_silence", [True, False])
def test_flurmd_ends_its_steps_when_it_is_told_to(due_to_silence):
    steps, casts = (StepKey(7, BATCH_STEP),), []
    reply = rpc.RpcResponse(None, MessageType.RESPONSE_SLURM_RC, wire.ReturnCode(Errno.ESLURM_DUPLICATE_JOB_ID))
    controllers = SimpleNamespace(register=lambda build: reply, addresses=[("ctl", 6817)], version=NEWEST)
    settings = FlurmdSettings(node_name="old", hostname="old", spool_dir="", controllers=())
    registrar = SimpleNamespace(
        call=lambda *_: steps,
        cast=lambda target, message: casts.append(message),
        send_after=lambda *_: None,
        _retry_later=lambda *_: None,
    )
    Registrar._register(registrar, State(settings, controllers, detect_hardware("/"), due_to_silence=due_to_silence))
    assert casts == [flurmd_messages.DisownSteps(steps)]


@pytest.mark.old_machine_version
@pytest.mark.parametrize("is_restart", [True, False])
@pytest.mark.parametrize(("version", "state"), [(None, JobState.PENDING), (6, JobState.NODE_FAIL)])
def test_unchanged_configuration_keeps_a_job_that_waits_for_a_deleted_node(is_restart, version, state):
    job_id = (world := make_world(version)).submit(required_nodes="old")
    world.do(c.DeleteNodes(user_id=ROOT, names="old", now_s=world.now_s))
    world.do(world.log[0].with_(keep_changes=is_restart))
    assert world.state(job_id) is state


def test_job_waits_for_a_deleted_node_to_rejoin():
    job_id = (world := make_world()).submit(required_nodes="old")
    world.do(c.DeleteNodes(user_id=ROOT, names="old", now_s=world.now_s))
    world.do(world.log[0].with_(keep_changes=True, settings=world.cluster.settings))
    assert world.schedule() == []
    join(world, "old")
    assert world.schedule() == [job_id]
