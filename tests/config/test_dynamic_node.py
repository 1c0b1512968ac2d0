"""What `--conf` says of a dynamic node, as Debian's slurmd 22.05 was seen to take it."""

import pytest

from flurm.config import ConfigError
from flurm.config.dynamic_node import dynamic_node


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
def test_a_line_that_names_processors_says_all_of_them(line, cpus, boards, sockets, cores, threads):
    found = dynamic_node(line)
    node = found.node
    assert found.has_processors
    assert (node.cpus, node.boards, node.sockets, node.cores_per_socket, node.threads_per_core) == (
        cpus, boards, sockets, cores, threads,
    )  # fmt: skip


def test_a_line_about_other_things_leaves_the_processors_to_the_machine():
    assert not dynamic_node("Feature=nodename Weight=7 RealMemory=300").has_processors
    assert not dynamic_node("").has_processors


@pytest.mark.parametrize(
    ("line", "said"),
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
def test_what_cannot_be_honoured_is_refused(line, said):
    with pytest.raises(ConfigError, match=said):
        dynamic_node(line)
