"""When the controller looks for the folder of a job's output: each look is a fork of all its memory."""

import os
import tempfile
from pathlib import Path

import pytest

from actors.net import output_folder
from flurm.core.records.jobs import Login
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


@pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user needs root")
def test_existing_folder_is_found_through_a_supplementary_group():
    with tempfile.TemporaryDirectory() as shared:
        os.chown(shared, 0, 47002)
        Path(shared).chmod(0o750)
        Path(shared, "logs").mkdir()
        world = World()
        job = world.job(world.start(user=47001, group_id=47001, std_out=f"{shared}/logs/out"))
        job = job.with_(spec=job.spec.with_(login=Login("", "", "", (("project", 47002),))))
        assert not output_folder.is_to_come(job, world.node("n1").with_(facts=OLD), world.now_s)
