"""What the nodes of a job are told that depends on their daemons, and on where they are."""

import pytest

from flurm.bridge.nodes import launch
from flurm.bridge.shown.steps import allocation
from flurm.config import Config
from flurm.config.records import ControllerAddress
from flurm.core.records.jobs import X11
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.tables import put_node
from protocol.versions import Version
from tests.core.world import World

ABOUT = {"version": Version.V24_11, "signer": None, "now_s": 1}


class Empty:
    def get(self, digest):
        return b""

    def user(self, number):
        return "alice"

    group = user


@pytest.mark.parametrize(("daemons", "told"), [("fss", ["3"]), ("sffs", ["4"]), ("fff", []), ("sss", []), ("fs", [])])
def test_pmi2_is_to_build_no_tree_over_both_kinds_of_daemon(daemons, told):
    world = World(nodes=len(daemons))
    job, cluster = world.job(world.start(min_nodes=len(daemons))), world.cluster
    for name, daemon in zip(job.node_names, daemons, strict=True):
        cluster = put_node(cluster, cluster.nodes[name].with_(facts=NodeFacts(is_flurm=daemon == "f")))
    job = job.with_(script=job.script.with_(digest="0"))
    script = launch.batch_launch(job, cluster, blobs=Empty(), config=Config(), **ABOUT)
    for environment in (script.environment, allocation(cluster, job, Empty()).environment):
        assert [each.partition("=")[2] for each in environment if each.startswith("SLURM_PMI2_TREE_WIDTH=")] == told


@pytest.mark.parametrize(
    ("salloc", "node", "told"),
    [("127.0.0.1", "n1", "head"), ("::1", "192.0.2.1", "head"), ("192.0.2.9", "n1", "192.0.2.9"),
     ("127.0.0.1", "127.0.0.1", "127.0.0.1"), ("127.0.0.1", "localhost", "127.0.0.1")],
)  # fmt: skip
def test_windows_go_to_the_controllers_host_where_salloc_has_come_over_its_loopback(salloc, node, told):
    world = World()
    job = world.job(world.start())
    job = job.with_(spec=job.spec.with_(x11=X11(1, "00", "localhost", 6007), response_host=salloc))
    cluster = put_node(world.cluster, world.node(job.node_names[0]).with_(address=node))
    config = Config(
        slurmctld_host="0.0.0.0", controller_name="head", controllers=(ControllerAddress("head", 6817, "head"),)
    )
    assert launch.prolog_launch(job, cluster, config=config, **ABOUT).x11_alloc_host == told
