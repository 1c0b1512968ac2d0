"""Nodes that say in their own flurm.toml which partitions they belong to: the controller's own, and one that joins."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from protocol.constants import MessageType
from protocol.hostlist import expand
from protocol.messages import PartitionInfoRequest
from tests.faults.daemons import Daemons, free_ports
from tests.thorough import thorough_only

PARTITIONS = "".join(f'[[flurm.partitions]]\nname = "{name}"\nnodes = []\n' for name in ("near", "far", "other"))


@pytest.fixture
def cluster():
    cluster = Daemons()
    cluster.config.write_text(f'{cluster.config.read_text()}node_name = "own"\npartitions = "near"\n{PARTITIONS}')
    with cluster:
        yield cluster


@contextlib.contextmanager
def guest(cluster: Daemons, partitions: list[str]) -> Iterator[Path]:
    """A node daemon that no configuration names, with a flurm.toml of its own; gives its log."""
    place = cluster.place / "guest"
    place.mkdir()
    own, log = place / "flurm.toml", place / "log"
    own.write_text(
        f'[flurm]\nstate_dir = "{place}/state"\nmunge_key = "{cluster.place}/munge.key"\n[flurm.slurmd]\n'
        f'node_name = "guest"\nslurmd_port = {free_ports(1)[0]}\nspool_dir = "{place}/spool"\n'
        f'controllers = ["127.0.0.1:{cluster.address[1]}"]\npartitions = {partitions}\n'
    )
    words = ["--foreground", "--bind", "127.0.0.1", "--config", str(own), "--log-file", str(log), "-Z"]
    daemon = subprocess.Popen([sys.executable, "-m", "flurm.cli.flurmd", *words], stdin=subprocess.DEVNULL)
    try:
        yield log
    finally:
        daemon.terminate()
        daemon.wait(20)


def nodes_of(cluster: Daemons) -> dict[str, list[str]]:
    """Partition -> its nodes, as clients see them."""
    found = cluster.client.ask(MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest()).partition_array
    return {each.name: expand(each.nodes) for each in found}


@thorough_only
def test_nodes_are_in_the_partitions_that_they_name_and_both_sides_say_which_one_is_unknown(cluster):
    assert nodes_of(cluster) == {"near": ["own"], "far": [], "other": []}
    with guest(cluster, ["far", "fra"]) as log:
        cluster.await_that("the guest has joined", lambda: nodes_of(cluster)["far"] == ["guest"])
        assert nodes_of(cluster) == {"near": ["own"], "far": ["guest"], "other": []}
        cluster.await_end({cluster.client.submit("true", partition="far")})
        cluster.await_that("its log names the other one", lambda: "partition does not exist" in log.read_text())
    (told,) = [line for line in log.read_text().splitlines() if "not added to a partition" in line]
    assert "fra" in told
    (told,) = [line for line in cluster.log.read_text().splitlines() if "not added to a partition" in line]
    assert "fra" in told
    assert "guest" in told
