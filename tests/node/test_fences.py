"""The fences of PMIx between the nodes of a step."""

import os
import queue
import socket

import pytest

from flurm.node.pmix.fences import Hub, Line, ports_of


@pytest.fixture
def secret():
    """Of a step whose hub has had to take its second port."""
    while True:
        made = os.urandom(32)
        try:
            with socket.create_server(("127.0.0.1", ports_of(made)[1])):
                taken = socket.create_server(("127.0.0.1", ports_of(made)[0]))
        except OSError:
            continue
        with taken:
            Hub(made, "127.0.0.1")
        return made


def test_each_fence_gives_its_nodes_what_all_of_them_have_brought_to_it(secret):
    heard = [queue.SimpleQueue() for _ in range(3)]
    lines = [Line("127.0.0.1", secret, each.put) for each in heard]
    for node, ranks, data in (
        (0, [0, 1], b"a"),
        (0, [0, 1], b"A"),
        (2, [1, 2], b"x"),
        (1, [1, 0], b"b"),
        (1, [0, 1], b"B"),
    ):
        lines[node].enter(ranks, 2, data, heard[node].put)
    assert [[bytes(sorted(each.get(timeout=20))) for _ in range(2)] for each in heard[:2]] == [[b"ab", b"AB"]] * 2
    assert heard[2].empty()


def test_who_does_not_know_the_secret_is_told_nothing(secret):
    with socket.create_connection(("127.0.0.1", ports_of(secret)[1]), timeout=20) as stranger:
        stranger.sendall(stranger.recv(32) * 2)
        assert stranger.recv(100) == b""
