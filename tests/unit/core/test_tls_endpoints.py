"""The state records which nodes and clients use TLS, so that a new leader can still reach them."""

from flurm.bridge.host_addresses import find_plain_nodes
from flurm.core import commands as c
from flurm.core.effects import NotifySruns
from flurm.core.records.steps import Srun
from tests.support.core.running_job import RunningJob
from tests.support.core.world import World

PIN = "ab" * 32


def test_only_a_node_that_registered_without_tls_is_plain():
    world = World(nodes=2)
    world.do(c.RegisterNode("n1", world.node("n1").facts.with_(serves_tls=True), now_s=world.now_s))
    assert {"n1", "n2"} & {host for host, _ in find_plain_nodes(world.cluster)} == {"n2"}


def test_step_keeps_the_certificate_of_its_srun():
    assert RunningJob().step(srun=Srun(host="login", port=4001, pin=PIN)).spec.srun.pin == PIN


def test_waiting_salloc_is_notified_under_its_certificate():
    world = World()
    world.kill(world.submit(response_host="10.0.0.9", response_port=4001, response_pin=PIN, digest=None))
    (notice,) = (effect for effect in world.effects if isinstance(effect, NotifySruns))
    assert [srun.pin for srun, _ in notice.sruns] == [PIN]
