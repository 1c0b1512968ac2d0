"""Nodes that declare their partitions in their own flurm.toml: the embedded node and a dynamic node."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from protocol.constants import MessageType
from protocol.hostlist import expand
from protocol.messages import PartitionInfoRequest
from tests.support.faults.daemons import Daemons, free_ports
from tests.thorough import thorough_only

PARTITIONS = "".join(f'[[flurm.partitions]]\nname = "{name}"\nnodes = []\n' for name in ("near", "far", "other"))


@pytest.fixture
def cluster():
    cluster = Daemons()
    cluster.config.write_text(f'{cluster.config.read_text()}node_name = "own"\npartitions = "near"\n{PARTITIONS}')
    with cluster:
        yield cluster


@contextlib.contextmanager
def run_dynamic_node(cluster: Daemons, partitions: list[str]) -> Iterator[Path]:
    """Run a dynamic node daemon with its own flurm.toml, and yield the path of its log."""
    directory = cluster.directory / "guest"
    directory.mkdir()
    config, log = directory / "flurm.toml", directory / "log"
    config.write_text(
        f'[flurm]\nstate_dir = "{directory}/state"\nmunge_key = "{cluster.directory}/munge.key"\n[flurm.slurmd]\n'
        f'node_name = "guest"\nslurmd_port = {free_ports(1)[0]}\nspool_dir = "{directory}/spool"\n'
        f'controllers = ["127.0.0.1:{cluster.address[1]}"]\npartitions = {partitions}\n'
    )
    args = ["--foreground", "--bind", "127.0.0.1", "--config", str(config), "--log-file", str(log), "-Z"]
    daemon = subprocess.Popen([sys.executable, "-m", "flurm.cli.flurmd", *args], stdin=subprocess.DEVNULL)
    try:
        yield log
    finally:
        daemon.terminate()
        daemon.wait(20)


def nodes_by_partition(cluster: Daemons) -> dict[str, list[str]]:
    """Return the nodes of each partition as clients see them."""
    partitions = cluster.client.request(MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest()).partition_array
    return {partition.name: expand(partition.nodes) for partition in partitions}


@thorough_only
def test_nodes_join_declared_partitions_and_unknown_ones_are_logged(cluster):
    assert nodes_by_partition(cluster) == {"near": ["own"], "far": [], "other": []}
    with run_dynamic_node(cluster, ["far", "fra"]) as log:
        cluster.wait_until("the guest has joined", lambda: nodes_by_partition(cluster)["far"] == ["guest"])
        assert nodes_by_partition(cluster) == {"near": ["own"], "far": ["guest"], "other": []}
        cluster.wait_for_jobs({cluster.client.submit("true", partition="far")})
        cluster.wait_until("its log names the other one", lambda: "partition does not exist" in log.read_text())
    (warning,) = [line for line in log.read_text().splitlines() if "not added to a partition" in line]
    assert "fra" in warning
    (warning,) = [line for line in cluster.log.read_text().splitlines() if "not added to a partition" in line]
    assert "fra" in warning
    assert "guest" in warning
