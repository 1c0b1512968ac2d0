"""Where jobs with an image run, and what their failures say about a node."""

from types import SimpleNamespace

import pytest

from flurm.bridge.jobs.container_images import with_image
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import NodeFacts
from flurm.core.select.placement import NEEDS_RUNTIME
from protocol.job_options import JobOptions
from protocol.messages import JobDescription
from tests.support.core.quarantine import EXIT_3, QuarantineWorld
from tests.support.core.world import World

IMAGE = "--container-image=ubuntu"


def register(world, name, **support):
    facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=True, supervises_runs=True, **support)
    world.do(c.RegisterNode(now_s=world.now_s, name=name, facts=facts))


def test_job_goes_to_the_node_with_a_runtime():
    world = World()
    register(world, "n1", runs_images=False)
    register(world, "n2", runs_images=True)
    assert world.job(world.start(image_options=IMAGE)).node_names == ("n2",)


def test_job_is_refused_until_a_node_reports_a_runtime():
    world = World()
    register(world, "n1", runs_images=False)
    reply = world.try_submit(image_options=IMAGE, strict=True)
    assert isinstance(reply, Rejected) and reply.text == NEEDS_RUNTIME
    register(world, "n1", runs_images=True)
    assert world.job(world.start(image_options=IMAGE)).node_names == ("n1",)


def test_failed_pull_does_not_count_against_the_node():
    world = QuarantineWorld(nodes=1, cpus=2)
    register(world, "n1", runs_images=True)
    world.end(world.start(image_options=IMAGE), 125 << 8)
    assert not world.cluster.node_failures
    world.end(world.start(image_options=IMAGE), EXIT_3)
    assert len(world.cluster.node_failures["n1"]) == 1


@pytest.mark.parametrize(
    ("is_upgraded", "runtime", "expected"), [(False, "auto", True), (True, "auto", False), (True, "podman", True)]
)
def test_script_that_names_an_image_needs_a_runtime_unless_the_cluster_was_upgraded(is_upgraded, runtime, expected):
    world = World()
    register(world, "n1", runs_images=True)
    context = SimpleNamespace(
        cluster=world.cluster.with_(is_upgraded=is_upgraded), config=Config(container_runtime=runtime)
    )
    record = JobDescription(script=f"#!/bin/sh\nsrun {IMAGE} true\n")
    assert with_image(JobSpec(), JobOptions(), record, context).needs_runtime is expected


@pytest.mark.parametrize("support", [{"runs_images": False}, {"runs_gpu_images": True}])
def test_change_of_runtime_is_a_change_of_the_node(support):
    world = World()
    register(world, "n1", runs_images=True)
    before = world.cluster.daemons_version
    register(world, "n1", **{"runs_images": True} | support)
    assert world.cluster.daemons_version > before
