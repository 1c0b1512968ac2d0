"""Settings and the controller list reach the real daemons of controllers, nodes and login hosts."""

import shutil
import tempfile
from pathlib import Path

import pytest

from flurm.net.munge_client import call_munged
from protocol.auth.munged import EncodeRequest
from tests.support.config.managed import TIMEOUT_S, ManagedCluster
from tests.support.config.topologies import TOPOLOGY_YAML
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only


@pytest.fixture
def cluster():
    with tempfile.TemporaryDirectory(prefix="flurm-") as root, ManagedCluster(Path(root)) as cluster:
        yield cluster


def write_script(path: Path, body: str) -> Path:
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


def test_change_reaches_a_node_that_was_offline_and_can_be_rolled_back(cluster):
    controller, root = cluster.first, cluster.root
    controller.start()
    node = cluster.add("n1", "node")
    node.start()
    node.stop()
    health, prolog = (write_script(root / name, f"echo ran >> {root}/{name}.out") for name in ("health", "prolog"))
    controller.check("config", "set", f"HealthCheckProgram={health}", "HealthCheckInterval=600", f"Prolog={prolog}")

    node.start()
    wait_until((root / "health.out").exists, TIMEOUT_S)
    assert node.check("run", "printenv", "SLURM_CONF") == f"{node.state_dir}/slurm.conf\n"
    assert (root / "prolog.out").read_text() == "ran\n"

    controller.check("config", "rollback")
    wait_until(lambda: "node daemon reconfigured" in node.log.partition('"revision": 3')[2], TIMEOUT_S)
    node.check("run", "true")
    assert (root / "prolog.out").read_text() == "ran\n"


def test_topology_applies_to_a_node_that_joins_later(cluster):
    controller = cluster.first
    controller.start()
    node = cluster.add("n1", "node")
    controller.check("config", "set", f"topology_yaml={TOPOLOGY_YAML}", "partitions.gpu.topology=racks")
    node.start()
    assert node.check("run", "printenv", "SLURM_TOPOLOGY_ADDR") == "root.s1.n1\n"
    assert "Nodes=n1" in controller.check("scontrol", "show", "topology", "racks")
    assert "set topology_yaml partitions" in controller.check("config", "history")


def test_hosts_follow_the_membership_and_outlive_the_first_controller(cluster):
    first, certificates = cluster.first, cluster.root / "certificates"
    first.check("cert", "bootstrap", str(certificates), "c1", "c2")
    shutil.copytree(certificates / "c1", first.state_dir / "tls")
    first.start()
    node, login = cluster.add("n1", "node"), cluster.add("login", "login")
    second = cluster.add("c2", "controller", controller_name="c2", slurmctld_host="127.0.0.2", raft_bootstrap=False)
    shutil.copytree(certificates / "c2", second.state_dir / "tls")
    for host in (node, login, second):
        host.start()
    first.check("config", "set", "kill_wait=11")
    first.check("cluster", "add", "c2", f"127.0.0.2:{cluster.raft_port}")
    wait_until(lambda: all(len(host.cache.controllers) == 2 for host in cluster.hosts), TIMEOUT_S)
    second.check("config", "set", "kill_wait=12")
    wait_until(lambda: "KillWait=12" in first.check("scontrol", "show", "config").replace(" ", ""), TIMEOUT_S)
    assert "DIFFERS" not in first.check("cluster", "status")

    first.check("cluster", "remove", "c1")
    first.stop()
    wait_until(lambda: len(second.cache.controllers) == 1, TIMEOUT_S)
    second.stop()
    second.start()
    second.check("config", "set", "kill_wait=13")
    wait_until(lambda: node.cache == login.cache == second.cache, TIMEOUT_S)
    assert login.check("run", "printenv", "SLURMD_NODENAME") == "n1\n"
    for host in (second, node, login):
        lines = (host.state_dir / "slurm.conf").read_text().splitlines()
        assert [line for line in lines if line.startswith("SlurmctldHost")] == ["SlurmctldHost=c2(127.0.0.2)"]


@pytest.mark.parametrize("role", ["node", "login"])
def test_host_starts_from_its_cache_without_a_controller(cluster, role):
    cluster.first.start()
    host = cluster.add("h1", role)
    cluster.first.stop()
    host.start()
    assert "using the cached copy" in host.log
    assert b"MUNGE:" in repr(call_munged(f"{host.state_dir}/munge.socket.2", EncodeRequest())).encode()
    assert host.check("config", "show") == cluster.first.cache.text
    assert "run the command on one of: c1" in host.run("config", "set", "kill_wait=1").stderr
