"""With PrologFlags, a job is ready once every node has reported that its Prolog has finished."""

import dataclasses
import time
from types import SimpleNamespace

import pytest

from flurm.bridge.configure import _build_settings
from flurm.bridge.info.jobs import reason_code
from flurm.bridge.info.steps import ready_bits
from flurm.bridge.nodes import control_messages, launch, reports
from flurm.bridge.nodes.prologs_health_checks import awaits_prologs
from flurm.config import Config
from flurm.controller.agent import node_rpcs
from flurm.controller.agent.tasks import TaskKind, is_task_needed, tasks_for_effect
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.tables import put_node
from flurm.core.recovery import outstanding_effects
from protocol import messages as wire
from protocol.auth.authenticator import Authenticator, NoneSigner
from protocol.constants import MessageType, ReadyBit
from protocol.errno import Errno
from protocol.job_reasons import JobReason
from protocol.registration_flags import FLURMD_FLAG
from protocol.versions import Version
from tests.support.bridge.step_requests import make_step_context
from tests.support.core.world import ROOT, World

AUTHORITY = Authenticator(NoneSigner(0, 0, "ctl"))


def start_two_node_job():
    world = World(settings=Settings(awaits_prologs=True))
    return world, world.start(min_nodes=2, kill_on_node_fail=False)


def complete_prolog(world, job_id, node):
    world.do(
        reports.prolog_complete(
            wire.PrologComplete(job_id=job_id, node_name=node), make_step_context(world.cluster)
        ).command
    )


def reason_and_readiness(job):
    return reason_code(job, Version.V24_11), bool(ready_bits(job) & ReadyBit.PROLOG_STATE)


def prolog_target_nodes(effects, world):
    """Return the nodes to which the effects would send a prolog launch request."""
    tasks = (task for effect in effects for task in tasks_for_effect(effect, world.cluster))
    return [task.node for task in tasks if task.kind is TaskKind.PROLOG and is_task_needed(task, world.cluster)]


@pytest.mark.keys("PrologFlags.NoHold")
@pytest.mark.parametrize(
    ("prolog", "flags", "awaits"),
    [("/p", "Alloc", True), ("/p", "Contain", True), ("/p", "Serial", False), ("/p", "Alloc,NoHold", False),
     ("(null)", "Alloc", False)],
)  # fmt: skip
def test_prolog_is_awaited_only_if_configured_and_reported_by_nodes(prolog, flags, awaits):
    assert awaits_prologs(Config(slurm={"Prolog": prolog, "PrologFlags": flags})) is awaits


def test_reason_is_prolog_until_last_node_reports():
    world, job_id = start_two_node_job()
    complete_prolog(world, job_id, "n1")
    complete_prolog(world, job_id, "n1")
    assert reason_and_readiness(world.job(job_id)) == (JobReason.PROLOG, False)
    complete_prolog(world, job_id, "n2")
    assert reason_and_readiness(world.job(job_id)) == (0, True)


def test_unfinished_prolog_is_resent_after_failover_and_registration():
    world, job_id = start_two_node_job()
    complete_prolog(world, job_id, "n1")
    assert prolog_target_nodes(outstanding_effects(world.cluster), world) == ["n2"]
    world.register("n2")
    assert prolog_target_nodes(world.effects, world) == ["n2"]


def register_node(world, node, **facts):
    world.do(c.RegisterNode(now_s=world.now_s, name=node, facts=NodeFacts(cpus=2, real_memory_mib=1000, **facts)))


def acknowledge_prolog_launch(world, job_id, node, monkeypatch):
    """Simulate a node that accepts the prolog launch request, and apply the resulting commands."""
    monkeypatch.setattr(node_rpcs.launch, "prolog_launch", lambda *_, **__: None)
    env = SimpleNamespace(clock=time, config=Config(), node_uids={}, authority=AUTHORITY)
    exchange = node_rpcs.TaskRun(
        node_rpcs.AgentTask(TaskKind.PROLOG, node, job_id), 0, world.cluster, env, (results := []).append
    )
    exchange.advance()
    exchange.advance(SimpleNamespace(msg_type=MessageType.RESPONSE_SLURM_RC, body=wire.ReturnCode()))
    for command in results[0].commands:
        world.do(command)


@pytest.mark.parametrize(("is_flurm", "expected_nodes"), [(False, ["n1"]), (True, ["n1", "n2"])])
def test_acknowledged_prolog_is_resent_to_flurmd_but_not_slurmd(is_flurm, expected_nodes, monkeypatch):
    """slurmd would respond to a second request by reporting the prolog as finished."""
    world, job_id = start_two_node_job()
    register_node(world, "n2", is_flurm=is_flurm)
    acknowledge_prolog_launch(world, job_id, "n2", monkeypatch)
    assert prolog_target_nodes(outstanding_effects(world.cluster), world) == expected_nodes


def test_acknowledged_prolog_is_resent_after_slurmd_restart(monkeypatch):
    world, job_id = start_two_node_job()
    complete_prolog(world, job_id, "n1")
    acknowledge_prolog_launch(world, job_id, "n2", monkeypatch)
    register_node(world, "n2")
    assert prolog_target_nodes(world.effects, world) == []
    register_node(world, "n2", daemon_start_s=world.now_s)
    assert prolog_target_nodes(world.effects, world) == ["n2"]


def test_prolog_is_resent_while_job_is_suspended():
    world, job_id = start_two_node_job()
    complete_prolog(world, job_id, "n1")
    world.do(c.SuspendJob(now_s=world.now_s, user_id=ROOT, target=Target(job_id)))
    assert world.job(job_id).suspension.is_manual
    world.register("n2")
    assert prolog_target_nodes(world.effects, world) == ["n2"]


def test_a_job_does_not_wait_for_a_node_that_it_has_lost():
    world, job_id = start_two_node_job()
    complete_prolog(world, job_id, "n1")
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="broken"))
    assert world.job(job_id).node_names == ("n1",) and reason_and_readiness(world.job(job_id)) == (0, True)


@pytest.mark.parametrize(
    ("prolog", "version", "is_flurm", "delay_s"),
    [("/p", Version.V22_05, False, 121), ("/p", Version.V24_11, False, 0), ("/p", Version.V22_05, True, 0),
     ("(null)", Version.V22_05, False, 0)],
)  # fmt: skip
def test_requeue_after_node_failure_is_delayed_only_if_slurmd_would_skip_prolog(prolog, version, is_flurm, delay_s):
    world = World(settings=_build_settings(Config(slurm={"Prolog": prolog})))
    facts = NodeFacts(cpus=2, real_memory_mib=1000, protocol_version=int(version), is_flurm=is_flurm)
    for name in ("n1", "n2"):
        world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts))
    job_id = world.start(min_nodes=2)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="broken"))
    assert (world.job(job_id).restarts, world.job(job_id).eligible_s) == (1, world.now_s + delay_s)


def test_a_job_that_has_ended_waits_for_no_prolog():
    world, job_id = start_two_node_job()
    world.end(job_id)
    assert reason_and_readiness(world.job(job_id)) == (0, True)


def test_prolog_and_epilog_of_component_carry_het_job_id():
    world, job_id = start_two_node_job()
    job, common_args = world.job(job_id).with_(het_components=(9, job_id)), {"version": Version.V24_11, "now_s": 1}
    assert launch.prolog_launch(job, world.cluster, config=Config(), signer=None, **common_args).het_job_id == 9
    assert control_messages.build_termination(job_id, job, world.node("n1"), **common_args)[1].het_job_id == 9


@pytest.mark.keys("PrologFlags.DeferBatch")
@pytest.mark.parametrize(("flags", "waits"), [("Alloc", False), ("DeferBatch", True)])
def test_with_deferbatch_the_script_waits_for_the_prologs_of_all_nodes(flags, waits, monkeypatch):
    world, job = start_two_node_job()
    complete_prolog(world, job, "n1")
    monkeypatch.setattr(node_rpcs.owner, "check_job_group", lambda *_: None)
    monkeypatch.setattr(node_rpcs.output_directory, "should_wait_for_directory", lambda *_: True)  # The next check.
    env = SimpleNamespace(
        clock=time, config=Config(prolog_flags=frozenset({flags.lower()})), node_uids={}, authority=AUTHORITY
    )
    node_rpcs.TaskRun(
        node_rpcs.AgentTask(TaskKind.LAUNCH, "n1", job), 0, world.cluster, env, (results := []).append
    ).advance()
    assert results[0].error == (
        "the job's prolog is still running" if waits else "the job's output directory does not exist yet"
    )


@pytest.mark.parametrize(
    ("overrides", "is_lost"),
    [({}, False), ({"after_s": 1800}, False), ({"after_s": 1900}, True), ({"daemon_s": 5}, True),
     ({"daemon_s": 5, "after_s": 6}, False), ({"prolog": ()}, True), ({"flags": FLURMD_FLAG}, True),
     ({"state": NodeState.UNKNOWN}, True)],
    ids=str,
)  # fmt: skip
def test_job_unlisted_by_slurmd_is_not_lost_while_prolog_may_run(overrides, is_lost):
    case = {"after_s": 60, "daemon_s": -5, "prolog": ("/p",), "flags": 0, "state": NodeState.IDLE} | overrides
    world = World(nodes=1)
    job_id = world.start()
    world.cluster = put_node(world.cluster, world.node("n1").with_(state=case["state"]))
    record = wire.NodeRegistration(
        node_name="n1", cpus=2, real_memory=1000, flags=case["flags"], slurmd_start_time=world.now_s + case["daemon_s"]
    )
    request_context = make_step_context(world.cluster, config=Config(prolog=case["prolog"]))
    world.do(
        reports.register(record, dataclasses.replace(request_context, now_s=world.now_s + case["after_s"])).command
    )
    assert world.job(job_id).restarts == is_lost


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
@pytest.mark.parametrize("reported_by", ["prolog", "registration", "epilog"])
def test_node_reason_set_by_failing_script_is_preserved(state, reported_by):
    world, job_id = start_two_node_job()
    world.do(c.UpdateNode(now_s=1001, user_id=ROOT, names="n1", state=state, reason="disk check"))
    if reported_by == "prolog":
        record = wire.PrologComplete(job_id=job_id, node_name="n1", prolog_rc=1)
        world.do(reports.prolog_complete(record, make_step_context(world.cluster, uid=ROOT)).command)
    elif reported_by == "registration":
        registration = wire.NodeRegistration(
            node_name="n1", cpus=2, real_memory=1000, status=Errno.ESLURMD_PROLOG_FAILED
        )
        world.do(reports.register(registration, make_step_context(world.cluster)).command)
    else:
        world.kill(job_id)
        world.do(c.EpilogDone(now_s=1002, job_id=job_id, node="n1", return_code=256))
    assert (world.node("n1").reason, world.node("n1").is_schedulable) == ("disk check", False)
