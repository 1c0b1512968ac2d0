"""Tests of parsing a dynamic node's `--conf` option, as observed with Debian's slurmd 22.05."""

import pytest

from flurm.config import ConfigError
from flurm.config.dynamic_node import parse_dynamic_node


@pytest.mark.parametrize(
    ("line", "cpus", "boards", "sockets", "cores", "threads"),
    [
        ("CPUs=8", 8, 1, 8, 1, 1),
        ("SocketsPerBoard=2 CoresPerSocket=2 ThreadsPerCore=2", 8, 1, 2, 2, 2),
        ("Sockets=2 CoresPerSocket=3", 6, 1, 2, 3, 1),
        ("CoresPerSocket=4", 4, 1, 1, 4, 1),
        ("CPUs=8 Boards=2", 8, 2, 8, 1, 1),
        ("CPUs=8 Sockets=1 CoresPerSocket=4", 4, 1, 1, 4, 1),
    ],
)
def test_any_cpu_key_determines_whole_cpu_topology(line, cpus, boards, sockets, cores, threads):
    parsed = parse_dynamic_node(line)
    node = parsed.node
    assert parsed.has_cpu_topology
    assert (node.cpus, node.boards, node.sockets, node.cores_per_socket, node.threads_per_core) == (
        cpus, boards, sockets, cores, threads,
    )  # fmt: skip


def test_line_without_cpu_keys_keeps_detected_topology():
    assert not parse_dynamic_node("Feature=nodename Weight=7 RealMemory=300").has_cpu_topology
    assert not parse_dynamic_node("").has_cpu_topology


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("Feature=x nodename=other", "NodeName: not allowed here: use -N"),
        ("Port=7", "Port: not allowed here: .* listens on"),
        ("NodeAddr=10.0.0.1", "NodeAddr: not allowed here"),
        ("Wieght=3", "Wieght = '3': unknown key in a NodeName line; did you mean Weight"),
        ("CPUs=many", "CPUs = 'many': expected a whole number"),
        ("feature", "expected Key=Value"),
        ("CPUs=1\nSlurmUser=bob", "on a single line"),
    ],
)
def test_invalid_or_disallowed_key_is_rejected(line, message):
    with pytest.raises(ConfigError, match=message):
        parse_dynamic_node(line)
