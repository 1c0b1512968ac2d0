"""Tests of PMIx fences between the nodes of a step."""

import os
import queue
import socket

import pytest

from flurm.node.pmix.fences import FenceClient, FenceHub, hub_ports


@pytest.fixture
def secret():
    """Start a fence hub that has to fall back to its second port, and return the step's secret."""
    while True:
        candidate = os.urandom(32)
        try:
            with socket.create_server(("127.0.0.1", hub_ports(candidate)[1])):
                blocker = socket.create_server(("127.0.0.1", hub_ports(candidate)[0]))
        except OSError:
            continue
        with blocker:
            FenceHub(candidate, "127.0.0.1")
        return candidate


def test_fence_delivers_all_contributions_to_its_participants(secret):
    results = [queue.SimpleQueue() for _ in range(3)]
    clients = [FenceClient("127.0.0.1", secret, result_queue.put) for result_queue in results]
    for node, ranks, data in (
        (0, [0, 1], b"a"),
        (0, [0, 1], b"A"),
        (2, [1, 2], b"x"),
        (1, [1, 0], b"b"),
        (1, [0, 1], b"B"),
    ):
        clients[node].enter(ranks, 2, data, results[node].put)
    assert [[bytes(sorted(result_queue.get(timeout=20))) for _ in range(2)] for result_queue in results[:2]] == [
        [b"ab", b"AB"]
    ] * 2
    assert results[2].empty()


def test_client_without_secret_is_disconnected(secret):
    with socket.create_connection(("127.0.0.1", hub_ports(secret)[1]), timeout=20) as client:
        client.sendall(client.recv(32) * 2)
        assert client.recv(100) == b""
