"""When the controller looks for the folder of a job's output: each look is a fork of all its memory."""

import os

import pytest

from actors.net import output_folder
from flurm.core.records.nodes import NodeFacts
from protocol.versions import Version
from tests.core.world import World

OLD = NodeFacts(protocol_version=Version.V22_05)


def is_to_come(facts, output):
    world = World()
    job = world.job(world.start(user=os.getuid(), group_id=os.getgid(), std_out=str(output)))
    return output_folder.is_to_come(job, world.node("n1").with_(facts=facts), world.now_s)


@pytest.mark.parametrize(
    ("facts", "waits"),
    [(OLD, True), (OLD.with_(is_flurm=True), False), (NodeFacts(protocol_version=Version.V23_02), False)],
)
def test_a_launch_waits_only_on_a_node_that_would_not_make_it(tmp_path, facts, waits):
    assert is_to_come(facts, tmp_path / "%j" / "out") == waits


def test_nobody_looks_for_that_of_dev_null(monkeypatch):
    monkeypatch.setattr(output_folder, "_is_missing", lambda *_: pytest.fail("looked"))
    assert not is_to_come(OLD, "/dev/null")
