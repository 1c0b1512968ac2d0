"""What keeps a job that is RUNNING from being launched: its script on the leader's disk, or its node's spool."""

from types import SimpleNamespace

import pytest

from actors.failures import Failures
from actors.net import agent
from actors.net.blob_exchange import BlobExchange
from actors.node_manager import NodeManager
from flurm.storage.blobs import BlobStore
from tests.core.world import World

SCRIPT = b"#!/bin/sh\necho whole\n"


def told(sent, cluster, **env):
    """What `flurm status` has once the node manager has heard of this."""
    failures = Failures(lambda: 0.0)
    system = SimpleNamespace(env=SimpleNamespace(**env), beside=lambda work, purpose: work())
    NodeManager._see_to_obstacle(SimpleNamespace(system=system, _failures=failures, _cluster=lambda: cluster), sent)
    return failures.lasting()


def test_a_node_that_answers_and_takes_no_job_is_named():
    sent = agent.Sent(agent.Task(agent.Kind.LAUNCH, "n1", 7), 0, reached=True, done=False, is_stuck=True)
    assert told(sent, World().cluster) == {
        "launching jobs": "node n1 is stuck launching job 7: its spool directory may be unresponsive"
    }


@pytest.mark.parametrize("pack_below", [1, 1000], ids=["in a file", "in a pack"])
def test_a_script_that_is_damaged_here_comes_from_the_controller_that_has_it(tmp_path, monkeypatch, pack_below):
    stores = {name: BlobStore(tmp_path / name, pack_below) for name in ("c1", "c2", "c3")}
    digest = stores["c1"].put(SCRIPT)
    stores["c3"].put(SCRIPT)
    for file in (each for each in (tmp_path / "c1").rglob("*") if each.is_file()):
        file.write_bytes(file.read_bytes().replace(b"whole", b"wrong"))

    def call(whom, kind, payload, timeout_s):
        answers = []
        BlobExchange(whom, None, stores[whom], None).give_now(payload, answers.append)
        return answers[0]

    published = SimpleNamespace(leader="c1", members=SimpleNamespace(members=set(stores)))
    exchange = BlobExchange("c1", SimpleNamespace(call=call), stores["c1"], published)
    monkeypatch.setattr("actors.node_manager.blobs_of_job", lambda job: {digest})
    sent = agent.Sent(agent.Task(agent.Kind.LAUNCH, "n1", 7), 0, True, False, error="damaged", lacks_blobs=True)
    failing = told(
        sent, SimpleNamespace(jobs={7: None}), store=SimpleNamespace(blobs=stores["c1"]), blob_exchange=exchange
    )
    assert failing == {"reading job scripts": "job 7: damaged"}
    stores["c1"].sync()
    stores["c1"].close()
    assert BlobStore(tmp_path / "c1", pack_below).get(digest) == SCRIPT
