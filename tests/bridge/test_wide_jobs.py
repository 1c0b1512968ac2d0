"""A job on many nodes: what each of them costs does not grow with the others."""

import pytest

from actors.net.agent import tasks_of
from flurm.bridge import replies
from flurm.bridge.nodes import for_all_nodes, launch, orders
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Settings
from flurm.core.records.steps import StepSpec
from protocol.versions import NEWEST
from tests.bridge.sent import context
from tests.core.test_many_jobs import calls_of
from tests.core.world import ALICE, ROOT, World


def wide(nodes):
    world = World(nodes=nodes)
    return world, world.start(min_nodes=nodes, digest="script")


def told(world, job_id, name):
    job, how = world.job(job_id), {"version": NEWEST, "now_s": world.now_s, "signer": None}
    ending = orders.termination(job_id, job, world.node(name), cluster=world.cluster, **how)
    return ending, launch.prolog_launch(job, world.cluster, config=Config(), **how)


def test_the_end_costs_each_node_the_same_however_many_there_are():
    def calls(nodes):
        world, job_id = wide(nodes)
        world.do(c.SuspendJob(ROOT, Target(job_id), False, now_s=world.now_s))
        world.kill(job_id)

        def end_on(name):
            told(world, job_id, name)
            world.do(c.EpilogDone(job_id, name, now_s=world.now_s))
            world.now_s += 1

        end_on("n1")
        return calls_of(lambda: end_on(f"n{nodes}"))

    assert calls(64) < calls(16) + 20


def test_the_prolog_costs_each_node_the_same_however_many_there_are():
    def calls(nodes):
        world = World(nodes=nodes, settings=Settings(awaits_prologs=True, default_memory_per_cpu_mib=100))
        job_id = world.start(min_nodes=nodes, digest="script")
        told(world, job_id, "n1")
        world.do(c.PrologDone(job_id, "n1", now_s=world.now_s))
        assert world.job(job_id).preparing
        return calls_of(lambda: told(world, job_id, "n2"))

    assert calls(64) < calls(16) + 20


@pytest.mark.parametrize("tasks_on_each", [1, 2])
def test_a_step_with_a_range_of_nodes_is_placed_without_adding_them_up_for_each_count(tasks_on_each):
    def calls(nodes):
        world, job_id = wide(nodes)
        world.do(c.CreateStep(ALICE, job_id, StepSpec(min_nodes=nodes, max_nodes=nodes, num_tasks=nodes), now_s=1000))
        asked = StepSpec(min_nodes=1, max_nodes=nodes, num_tasks=nodes * tasks_on_each, overlap=True)
        return calls_of(lambda: world.do(c.CreateStep(ALICE, job_id, asked, now_s=1000)))

    assert calls(64) < 2.2 * calls(32)


def test_nodes_are_told_what_holds_now_though_others_were_told_before():
    world, job_id = wide(20)
    for change in ({"comment": "a"}, {"comment": "b"}, {"min_nodes": 18}, {"time_limit_min": 5}, {}):
        world.update(job_id, **change)
        world.now_s += 1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(for_all_nodes, "_WIDE", 100)
            plainly = told(world, job_id, "n1")
        assert told(world, job_id, "n1") == plainly
    assert plainly[1].nodes == "n[1-18]"


def test_a_signal_for_one_node_does_not_name_all_others():
    world, job_id = wide(3)
    world.kill(job_id, signal=10)
    tasks = tasks_of(*world.effects, world.cluster)
    assert [(task.node, task.signal.signal, task.signal.nodes) for task in tasks] == [(f"n{n}", 10, ()) for n in "123"]


def test_the_answer_to_a_registration_costs_the_same_however_many_nodes_there_are():
    def calls(nodes):
        asked = context(state=World(nodes=nodes).cluster)
        _, first = replies.to_wire(replies.Form.RESOURCES, Done(), asked)
        assert [each.count for each in first.tres_list if each.type == "node"] == [nodes]
        return calls_of(lambda: replies.to_wire(replies.Form.RESOURCES, Done(), asked))

    assert calls(64) == calls(16)


def test_one_node_is_found_as_soon_at_the_end_of_a_large_cluster_as_at_its_beginning():
    assert bits_of(1 << 9999 | 2) == [1, 9999]
    assert calls_of(lambda: bits_of(1 << 9999)) < calls_of(lambda: bits_of(1)) + 5
