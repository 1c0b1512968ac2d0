"""The per-node cost of handling a job must not grow with its node count."""

import pytest

from flurm.bridge import replies
from flurm.bridge.nodes import control_messages, launch, shared_job_data
from flurm.config.records import Config
from flurm.controller.agent.node_rpcs import tasks_for_effect
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.steps import StepSpec
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_request_context
from tests.support.call_count import count_calls
from tests.support.core.world import ALICE, ROOT, World


def start_wide_job(nodes):
    world = World(nodes=nodes)
    return world, world.start(min_nodes=nodes, digest="script")


def build_node_requests(world, job_id, name):
    """Return the termination and prolog launch requests for one node of the job."""
    job, common_args = world.job(job_id), {"version": NEWEST, "now_s": world.now_s, "signer": None}
    termination = control_messages.build_termination(
        job_id, job, world.node(name), cluster=world.cluster, **common_args
    )
    return termination, launch.prolog_launch(job, world.cluster, config=Config(), **common_args)


def test_termination_cost_per_node_is_constant():
    def measure_calls(nodes):
        world, job_id = start_wide_job(nodes)
        world.do(c.SuspendJob(ROOT, Target(job_id), False, now_s=world.now_s))
        world.kill(job_id)

        def terminate_on(name):
            build_node_requests(world, job_id, name)
            world.do(c.EpilogDone(job_id, name, now_s=world.now_s))
            world.now_s += 1

        terminate_on("n1")
        return count_calls(lambda: terminate_on(f"n{nodes}"))

    assert measure_calls(64) < measure_calls(16) + 20


def test_prolog_cost_per_node_is_constant():
    def measure_calls(nodes):
        world = World(nodes=nodes, settings=Settings(awaits_prologs=True, default_memory_per_cpu_mib=100))
        job_id = world.start(min_nodes=nodes, digest="script")
        build_node_requests(world, job_id, "n1")
        world.do(c.PrologDone(job_id, "n1", now_s=world.now_s))
        assert world.job(job_id).prolog_nodes
        return count_calls(lambda: build_node_requests(world, job_id, "n2"))

    assert measure_calls(64) < measure_calls(16) + 20


@pytest.mark.parametrize("tasks_per_node", [1, 2])
def test_placing_step_with_node_range_has_linear_cost(tasks_per_node):
    def measure_calls(nodes):
        world, job_id = start_wide_job(nodes)
        world.do(c.CreateStep(ALICE, job_id, StepSpec(min_nodes=nodes, max_nodes=nodes, num_tasks=nodes), now_s=1000))
        spec = StepSpec(min_nodes=1, max_nodes=nodes, num_tasks=nodes * tasks_per_node, overlap=True)
        return count_calls(lambda: world.do(c.CreateStep(ALICE, job_id, spec, now_s=1000)))

    assert measure_calls(64) < 2.2 * measure_calls(32)


def test_cached_node_requests_reflect_job_updates():
    world, job_id = start_wide_job(20)
    for change in ({"comment": "a"}, {"comment": "b"}, {"min_nodes": 18}, {"time_limit_min": 5}, {}):
        world.update(job_id, **change)
        world.now_s += 1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(shared_job_data, "_MIN_CACHED_NODES", 100)
            uncached = build_node_requests(world, job_id, "n1")
        assert build_node_requests(world, job_id, "n1") == uncached
    assert uncached[1].nodes == "n[1-18]"


def test_per_node_signal_task_omits_node_list():
    world, job_id = start_wide_job(3)
    world.kill(job_id, signal=10)
    tasks = tasks_for_effect(*world.effects, world.cluster)
    assert [(task.node, task.signal.signal, task.signal.nodes) for task in tasks] == [(f"n{n}", 10, ()) for n in "123"]


def test_registration_response_cost_is_constant():
    def measure_calls(nodes):
        request_context = make_request_context(state=World(nodes=nodes).cluster)
        _, first = replies.to_wire(replies.ResponseForm.TRES_LIST, Done(), request_context)
        assert [tres.count for tres in first.tres_list if tres.type == "node"] == [nodes]
        return count_calls(lambda: replies.to_wire(replies.ResponseForm.TRES_LIST, Done(), request_context))

    assert measure_calls(64) == measure_calls(16)


def test_bit_lookup_cost_does_not_depend_on_position():
    assert bit_indexes(1 << 9999 | 2) == [1, 9999]
    assert count_calls(lambda: bit_indexes(1 << 9999)) < count_calls(lambda: bit_indexes(1)) + 5
