"""Launches of a RUNNING job that are blocked by a corrupt script on the leader or by the node's spool."""

from types import SimpleNamespace

import pytest

from actors.nodes.agent import NodeAgent
from flurm.controller.agent import node_rpcs
from flurm.controller.failure_tracker import FailureTracker
from flurm.controller.ha.blob_sync import BlobSync
from flurm.storage.blobs import BlobStore
from tests.support.core.world import World

SCRIPT = b"#!/bin/sh\necho whole\n"


def failures_after(sent, cluster, **env):
    """Pass an RPC result to the node agent and return the failures that `flurm status` would show."""
    failures = FailureTracker(lambda: 0.0)
    system = SimpleNamespace(env=SimpleNamespace(failures=failures, **env), beside=lambda work, purpose: work())
    NodeAgent._report_blocked_launch(SimpleNamespace(system=system, cluster=cluster), sent)
    return failures.current_problems()


def test_node_stuck_launching_is_reported():
    sent = node_rpcs.TaskResult(
        node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, "n1", 7), 0, reached=True, done=False, is_stuck=True
    )
    assert failures_after(sent, World().cluster) == {
        "launching jobs": "node n1 is stuck launching job 7: its spool directory may be unresponsive"
    }


@pytest.mark.parametrize("pack_below", [1, 1000], ids=["in a file", "in a pack"])
def test_corrupt_script_is_fetched_from_another_controller(tmp_path, monkeypatch, pack_below):
    stores = {name: BlobStore(tmp_path / name, pack_below) for name in ("c1", "c2", "c3")}
    digest = stores["c1"].put(SCRIPT)
    stores["c3"].put(SCRIPT)
    for file in (path for path in (tmp_path / "c1").rglob("*") if path.is_file()):
        file.write_bytes(file.read_bytes().replace(b"whole", b"wrong"))

    def call(peer, kind, payload, timeout_s):
        replies = []
        BlobSync(peer, None, stores[peer], None).serve_request(payload, replies.append)
        return replies[0]

    published = SimpleNamespace(leader="c1", members=SimpleNamespace(members=set(stores)))
    exchange = BlobSync("c1", SimpleNamespace(call=call), stores["c1"], published)
    monkeypatch.setattr("actors.nodes.agent.job_blob_digests", lambda job: {digest})
    sent = node_rpcs.TaskResult(
        node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, "n1", 7), 0, True, False, error="damaged", lacks_blobs=True
    )
    failing = failures_after(
        sent, SimpleNamespace(jobs={7: None}), store=SimpleNamespace(blobs=stores["c1"]), blob_exchange=exchange
    )
    assert failing == {"reading job scripts": "job 7: damaged"}
    stores["c1"].sync()
    stores["c1"].close()
    assert BlobStore(tmp_path / "c1", pack_below).get(digest) == SCRIPT
