"""When the controller checks for a job's output directory. Each check forks the whole controller."""

import os
import tempfile
from pathlib import Path

import pytest

from flurm.controller.agent import output_directory
from flurm.core.records.jobs import UserIdentity
from flurm.core.records.nodes import NodeFacts
from protocol.versions import Version
from tests.support.core.world import World

OLD_SLURMD = NodeFacts(protocol_version=Version.V22_05)


def launch_waits_for_directory(facts, output):
    world = World()
    job = world.job(world.start(user=os.getuid(), group_id=os.getgid(), std_out=str(output)))
    return output_directory.should_wait_for_directory(job, world.node("n1").with_(facts=facts), world.now_s)


@pytest.mark.parametrize(
    ("facts", "waits"),
    [(OLD_SLURMD, True), (OLD_SLURMD.with_(is_flurm=True), False), (NodeFacts(protocol_version=Version.V23_02), False)],
)
def test_launch_waits_only_if_node_cannot_create_directory(tmp_path, facts, waits):
    assert launch_waits_for_directory(facts, tmp_path / "%j" / "out") == waits


def test_dev_null_output_is_not_checked(monkeypatch):
    monkeypatch.setattr(output_directory, "_is_missing", lambda *_: pytest.fail("looked"))
    assert not launch_waits_for_directory(OLD_SLURMD, "/dev/null")


@pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user needs root")
def test_existing_directory_is_found_through_supplementary_group():
    with tempfile.TemporaryDirectory() as shared:
        os.chown(shared, 0, 47002)
        Path(shared).chmod(0o750)
        Path(shared, "logs").mkdir()
        world = World()
        job = world.job(world.start(user=47001, group_id=47001, std_out=f"{shared}/logs/out"))
        job = job.with_(spec=job.spec.with_(login=UserIdentity("", "", "", (("project", 47002),))))
        assert not output_directory.should_wait_for_directory(
            job, world.node("n1").with_(facts=OLD_SLURMD), world.now_s
        )
