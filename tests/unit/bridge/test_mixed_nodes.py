"""Tests of launch details that depend on the daemon type or address of a job's nodes."""

import pytest

from flurm.bridge.info.steps import build_allocation_record
from flurm.bridge.nodes import launch
from flurm.config import Config
from flurm.config.records import ControllerAddress
from flurm.core.records.jobs import X11
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.tables import put_node
from protocol.versions import Version
from tests.support.core.world import World

LAUNCH_ARGS = {"version": Version.V24_11, "signer": None, "now_s": 1}


class FakeLookups:
    """A stub for both the blob store and the user and group name lookup."""

    def get(self, digest):
        return b""

    def user(self, number):
        return "alice"

    group = user


@pytest.mark.parametrize(
    ("daemons", "expected"), [("fss", ["3"]), ("sffs", ["4"]), ("fff", []), ("sss", []), ("fs", [])]
)
def test_pmi2_tree_is_flat_when_flurmd_and_slurmd_are_mixed(daemons, expected):
    world = World(nodes=len(daemons))
    job, cluster = world.job(world.start(min_nodes=len(daemons))), world.cluster
    for name, daemon in zip(job.node_names, daemons, strict=True):
        cluster = put_node(cluster, cluster.nodes[name].with_(facts=NodeFacts(is_flurm=daemon == "f")))
    job = job.with_(script=job.script.with_(digest="0"))
    script = launch.batch_launch(job, cluster, blobs=FakeLookups(), config=Config(), **LAUNCH_ARGS)
    for environment in (script.environment, build_allocation_record(cluster, job, FakeLookups()).environment):
        assert [
            variable.partition("=")[2] for variable in environment if variable.startswith("SLURM_PMI2_TREE_WIDTH=")
        ] == expected


@pytest.mark.parametrize(
    ("salloc", "node", "expected"),
    [("127.0.0.1", "n1", "head"), ("::1", "192.0.2.1", "head"), ("192.0.2.9", "n1", "192.0.2.9"),
     ("127.0.0.1", "127.0.0.1", "127.0.0.1"), ("127.0.0.1", "localhost", "127.0.0.1")],
)  # fmt: skip
def test_x11_targets_controller_host_if_salloc_connected_over_loopback(salloc, node, expected):
    world = World()
    job = world.job(world.start())
    job = job.with_(spec=job.spec.with_(x11=X11(1, "00", "localhost", 6007), response_host=salloc))
    cluster = put_node(world.cluster, world.node(job.node_names[0]).with_(address=node))
    config = Config(
        slurmctld_host="0.0.0.0", controller_name="head", controllers=(ControllerAddress("head", 6817, "head"),)
    )
    assert launch.prolog_launch(job, cluster, config=config, **LAUNCH_ARGS).x11_alloc_host == expected
