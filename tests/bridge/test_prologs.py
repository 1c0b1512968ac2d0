"""With PrologFlags a job is ready when each of its nodes has said that its Prolog is over."""

import dataclasses
import time
from types import SimpleNamespace

import pytest

from actors.net import agent
from actors.net.agent_tasks import Kind, is_wanted, tasks_of
from flurm.bridge.configure import _settings
from flurm.bridge.nodes import launch, orders, reports
from flurm.bridge.nodes.programs import awaits_prologs
from flurm.bridge.shown.jobs import reason_number
from flurm.bridge.shown.steps import ready_bits
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.tables import put_node
from flurm.core.recovery import outstanding
from protocol import messages as wire
from protocol.constants import MessageType, ReadyBit
from protocol.errno import Errno
from protocol.job_reasons import JobReason
from protocol.versions import Version
from tests.bridge.test_steps import context
from tests.core.world import ROOT, World


def started():
    world = World(settings=Settings(awaits_prologs=True))
    return world, world.start(min_nodes=2, kill_on_node_fail=False)


def tells(world, job_id, node):
    world.do(
        reports.prolog_complete(wire.PrologComplete(job_id=job_id, node_name=node), context(world.cluster)).command
    )


def seen(job):
    return reason_number(job, Version.V24_11), bool(ready_bits(job) & ReadyBit.PROLOG_STATE)


def asked(effects, world):
    tasks = (task for effect in effects for task in tasks_of(effect, world.cluster))
    return [task.node for task in tasks if task.kind is Kind.PROLOG and is_wanted(task, world.cluster)]


@pytest.mark.keys("PrologFlags.NoHold")
@pytest.mark.parametrize(
    ("prolog", "flags", "awaits"),
    [("/p", "Alloc", True), ("/p", "Contain", True), ("/p", "Serial", False), ("/p", "Alloc,NoHold", False),
     ("(null)", "Alloc", False)],
)  # fmt: skip
def test_prologs_are_awaited_where_there_is_one_and_nodes_tell_of_it(prolog, flags, awaits):
    assert awaits_prologs(Config(slurm={"Prolog": prolog, "PrologFlags": flags})) is awaits


def test_the_reason_is_prolog_until_the_last_node_has_told():
    world, job_id = started()
    tells(world, job_id, "n1")
    tells(world, job_id, "n1")
    assert seen(world.job(job_id)) == (JobReason.PROLOG, False)
    tells(world, job_id, "n2")
    assert seen(world.job(job_id)) == (0, True)


def test_a_node_that_has_not_told_is_asked_again_by_a_new_leader_and_when_it_registers():
    world, job_id = started()
    tells(world, job_id, "n1")
    assert asked(outstanding(world.cluster), world) == ["n2"]
    world.register("n2")
    assert asked(world.effects, world) == ["n2"]


def registers(world, node, **facts):
    world.do(c.RegisterNode(now_s=world.now_s, name=node, facts=NodeFacts(cpus=2, real_memory_mib=1000, **facts)))


def takes_the_order(world, job_id, node, monkeypatch):
    monkeypatch.setattr(agent.launch, "prolog_launch", lambda *_, **__: None)
    env = SimpleNamespace(clock=time, config=Config(), node_uids={}, authority=SimpleNamespace(launch_signer=None))
    course = agent.Course(agent.Task(Kind.PROLOG, node, job_id), 0, world.cluster, env, (told := []).append)
    course.go_on()
    course.go_on(SimpleNamespace(msg_type=MessageType.RESPONSE_SLURM_RC, body=wire.ReturnCode()))
    for command in told[0].commands:
        world.do(command)


@pytest.mark.parametrize(("is_flurm", "again"), [(False, ["n1"]), (True, ["n1", "n2"])])
def test_not_a_slurmd_that_has_the_order_which_would_say_that_it_is_over(is_flurm, again, monkeypatch):
    world, job_id = started()
    registers(world, "n2", is_flurm=is_flurm)
    takes_the_order(world, job_id, "n2", monkeypatch)
    assert asked(outstanding(world.cluster), world) == again


def test_unless_it_has_been_started_anew(monkeypatch):
    world, job_id = started()
    tells(world, job_id, "n1")
    takes_the_order(world, job_id, "n2", monkeypatch)
    registers(world, "n2")
    assert asked(world.effects, world) == []
    registers(world, "n2", daemon_start_s=world.now_s)
    assert asked(world.effects, world) == ["n2"]


def test_also_while_the_job_is_suspended():
    world, job_id = started()
    tells(world, job_id, "n1")
    world.do(c.SuspendJob(now_s=world.now_s, user_id=ROOT, target=Target(job_id)))
    assert world.job(job_id).pause.by_hand
    world.register("n2")
    assert asked(world.effects, world) == ["n2"]


def test_a_job_does_not_wait_for_a_node_that_it_has_lost():
    world, job_id = started()
    tells(world, job_id, "n1")
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="broken"))
    assert world.job(job_id).node_names == ("n1",) and seen(world.job(job_id)) == (0, True)


@pytest.mark.parametrize(
    ("prolog", "version", "is_flurm", "waits_s"),
    [("/p", Version.V22_05, False, 121), ("/p", Version.V24_11, False, 0), ("/p", Version.V22_05, True, 0),
     ("(null)", Version.V22_05, False, 0)],
)  # fmt: skip
def test_a_job_that_has_lost_a_node_waits_only_where_slurmd_would_skip_its_prolog(prolog, version, is_flurm, waits_s):
    world = World(settings=_settings(Config(slurm={"Prolog": prolog})))
    facts = NodeFacts(cpus=2, real_memory_mib=1000, protocol_version=int(version), is_flurm=is_flurm)
    for name in ("n1", "n2"):
        world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts))
    job_id = world.start(min_nodes=2)
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n2", state="down", reason="broken"))
    assert (world.job(job_id).restarts, world.job(job_id).eligible_s) == (1, world.now_s + waits_s)


def test_a_job_that_has_ended_waits_for_no_prolog():
    world, job_id = started()
    world.end(job_id)
    assert seen(world.job(job_id)) == (0, True)


def test_prolog_and_epilog_of_a_part_are_told_whose_part_it_is():
    world, job_id = started()
    job, about = world.job(job_id).with_(parts=(9, job_id)), {"version": Version.V24_11, "now_s": 1}
    assert launch.prolog_launch(job, world.cluster, config=Config(), signer=None, **about).het_job_id == 9
    assert orders.termination(job_id, job, world.node("n1"), **about)[1].het_job_id == 9


@pytest.mark.keys("PrologFlags.DeferBatch")
@pytest.mark.parametrize(("flags", "waits"), [("Alloc", False), ("DeferBatch", True)])
def test_with_deferbatch_the_script_waits_for_the_prologs_of_all_nodes(flags, waits, monkeypatch):
    world, job = started()
    tells(world, job, "n1")
    monkeypatch.setattr(agent.owner, "doubt", lambda *_: None)
    monkeypatch.setattr(agent.output_folder, "is_to_come", lambda *_: True)  # what is asked next
    env = SimpleNamespace(clock=time, config=Config(prolog_flags=frozenset({flags.lower()})), node_uids={})
    agent.Course(agent.Task(Kind.LAUNCH, "n1", job), 0, world.cluster, env, (told := []).append).go_on()
    assert told[0].error == (
        "the job's prolog is still running" if waits else "the job's output directory does not exist yet"
    )


@pytest.mark.parametrize(
    ("other", "is_lost"),
    [({}, False), ({"after_s": 1800}, False), ({"after_s": 1900}, True), ({"daemon_s": 5}, True),
     ({"daemon_s": 5, "after_s": 6}, False), ({"prolog": ()}, True), ({"flags": reports.OF_FLURM}, True),
     ({"state": NodeState.UNKNOWN}, True)],
    ids=str,
)  # fmt: skip
def test_a_job_that_slurmd_does_not_list_may_wait_for_its_prolog(other, is_lost):
    case = {"after_s": 60, "daemon_s": -5, "prolog": ("/p",), "flags": 0, "state": NodeState.IDLE} | other
    world = World(nodes=1)
    job_id = world.start()
    world.cluster = put_node(world.cluster, world.node("n1").with_(state=case["state"]))
    record = wire.NodeRegistration(
        node_name="n1", cpus=2, real_memory=1000, flags=case["flags"], slurmd_start_time=world.now_s + case["daemon_s"]
    )
    known = context(world.cluster, config=Config(prolog=case["prolog"]))
    world.do(reports.register(record, dataclasses.replace(known, now_s=world.now_s + case["after_s"])).command)
    assert world.job(job_id).restarts == is_lost


@pytest.mark.parametrize("state", ["drain", "fail", "down"])
@pytest.mark.parametrize("told_by", ["prolog", "registration", "epilog"])
def test_a_script_that_takes_its_node_out_before_it_fails_keeps_its_own_reason(state, told_by):
    world, job_id = started()
    world.do(c.UpdateNode(now_s=1001, user_id=ROOT, names="n1", state=state, reason="disk check"))
    if told_by == "prolog":
        record = wire.PrologComplete(job_id=job_id, node_name="n1", prolog_rc=1)
        world.do(reports.prolog_complete(record, context(world.cluster, uid=ROOT)).command)
    elif told_by == "registration":
        told = wire.NodeRegistration(node_name="n1", cpus=2, real_memory=1000, status=Errno.ESLURMD_PROLOG_FAILED)
        world.do(reports.register(told, context(world.cluster)).command)
    else:
        world.kill(job_id)
        world.do(c.EpilogDone(now_s=1002, job_id=job_id, node="n1", return_code=256))
    assert (world.node("n1").reason, world.node("n1").is_schedulable) == ("disk check", False)
