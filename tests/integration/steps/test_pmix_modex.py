"""PMIx direct modex with a node whose server has exited."""

import json
import os
import queue
import subprocess
import sys

import pytest

from flurm.node.pmix import fences, modex
from tests.support.ports import free_ports
from tests.thorough import thorough_only

SERVER = """
import json, sys
from flurm.node.pmix import fences
from flurm.node.pmix.modex import ModexServer
fences.PORTS = [int(sys.argv[2])]
ModexServer(json.loads(sys.argv[1]), 0, lambda rank, reply: rank or reply(b"data"))  # Only rank 0 has committed.
print(flush=True)
sys.stdin.read()
"""


@thorough_only
@pytest.mark.parametrize("was_connected", [True, False])
def test_requests_to_a_finished_node_complete_without_data(monkeypatch, was_connected):
    monkeypatch.setattr(modex, "STARTED_TIMEOUT_S", 0.1)
    monkeypatch.setattr(fences, "PORTS", free_ports(1))
    layout, results = {"nodes": ["127.0.0.1"], "secret": os.urandom(32).hex()}, queue.SimpleQueue()
    client = modex.ModexClient(layout, {0: 0, 1: 0})
    argv = [sys.executable, "-c", SERVER, json.dumps(layout), str(fences.PORTS[0])]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout.readline()
        if was_connected:
            client.fetch(1, results.put)
            client.fetch(0, results.put)
            assert results.get(timeout=30) == b"data"
    if not was_connected:
        client.mark_all_started()
        client.fetch(1, results.put)
    assert results.get(timeout=30) == b""
    client.fetch(0, results.put)
    assert results.get(timeout=30) == b""
