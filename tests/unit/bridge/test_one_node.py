"""On a new cluster, `--gpus N` alone does not spread a job over nodes that its script never uses."""

import pytest

from flurm.bridge.jobs.one_node import several_nodes_warnings
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from tests.support.core.shared_lab import CPUS, GPUS, MEMORY_MIB, SharedLab
from tests.support.core.world import ALICE, BOB


def two_nodes(**overrides):
    """Return a lab whose second node has one GPU."""
    nodes = [
        {"name": name, "cpus": CPUS, "memory": MEMORY_MIB, "gres": f"gpu:{gpus}"}
        for name, gpus in (("n1", GPUS), ("n2", 1))
    ]
    lab = SharedLab(nodes=nodes, **overrides)
    facts = NodeFacts(cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=MEMORY_MIB)
    lab.do(c.RegisterNode(now_s=lab.now_s, name="n2", facts=facts, reported_gres=(Device("gpu", index=0),)))
    return lab


def with_one_free_gpu_on_each_node(**overrides):
    lab = two_nodes(**overrides)
    other = lab.sbatch(BOB, GPUS - 1, req_nodes="n1")
    assert lab.cycle() == [other]
    return lab, other


def warnings(lab):
    return list(several_nodes_warnings(lab.cluster, lab.log[-1]))


def test_job_waits_for_one_node_with_all_of_its_gpus():
    lab, other = with_one_free_gpu_on_each_node()
    job = lab.sbatch(ALICE, 2)
    assert warnings(lab) == [] and lab.cycle() == []
    lab.end(other)
    assert lab.cycle() == [job] and lab.job(job).node_names == ("n1",)


@pytest.mark.parametrize(
    ("overrides", "options"),
    [
        ({}, {"min_nodes": 1, "max_nodes": 2}),
        ({}, {"num_tasks": 2, "min_cpus": 2}),
        ({"proportional_defaults": False}, {}),
    ],
    ids=["nodes", "tasks", "upgraded cluster"],
)
def test_other_jobs_are_placed_as_in_slurm(overrides, options):
    lab, _ = with_one_free_gpu_on_each_node(**overrides)
    job = lab.sbatch(ALICE, 2, **options)
    assert warnings(lab) == []
    assert lab.cycle() == [job] and lab.job(job).node_names == ("n1", "n2")


def test_job_that_is_too_large_for_a_node_gets_several_and_a_warning():
    lab = two_nodes()
    job = lab.sbatch(ALICE, GPUS + 1)
    assert "no node is large enough" in warnings(lab)[0]
    assert lab.cycle() == [job] and lab.job(job).node_names == ("n1", "n2")


@pytest.mark.parametrize(
    "options", [{"tres_per_job": "gres/gpu:none:1"}, {"partition": "none"}, {"exc_nodes": "none"}, {"features": "none"}]
)
@pytest.mark.parametrize("hold", [{}, {"priority": 0}], ids=["", "held"])
def test_invalid_request_gets_the_same_reply_as_elsewhere(options, hold):
    options = {"tres_per_job": "gres/gpu:1"} | options | hold
    new, old = (two_nodes(proportional_defaults=is_on).try_sbatch(ALICE, 0, **options) for is_on in (True, False))
    assert new == old and (hold or isinstance(new, Rejected))
