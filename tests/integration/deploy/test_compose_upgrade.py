"""A Compose deployment that was configured with slurm.conf and key volumes is refused, and keeps its state."""

import json
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.deploy import images
from tests.support.deploy.docker_host import DockerHost, compose_config
from tests.support.upgrade.releases import SECOND_RELEASE
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(images.skip_reason() is not None, reason=images.skip_reason() or ""),
    pytest.mark.timeout(1800),
]

UP = "docker compose up --detach --wait login node-1 node-2 dbd-2"


@pytest.fixture
def old_project(tmp_path) -> dict:
    """The release's unchanged Compose project, whose source is extracted into `tmp_path`."""
    archive = subprocess.check_output(["git", "-C", images.PROJECT, "archive", SECOND_RELEASE])
    subprocess.run(["tar", "-xC", tmp_path], input=archive, check=True)
    return json.loads(json.dumps(compose_config(deploy=tmp_path / "deploy")).replace(str(tmp_path), "/mnt/old"))


@pytest.fixture
def machine(old_project, tmp_path) -> Iterator[DockerHost]:
    """A host that runs the release's project with the release's image."""
    with DockerHost(old_project) as host:
        shutil.copytree(tmp_path / "deploy", host.host_path("/mnt/old/deploy"))
        host.set_project(old_project, flurm=images.build(tmp_path / "deploy/container/Dockerfile")["last"])
        host.check_shell(UP)
        yield host


def test_new_image_refuses_old_manifests(old_project, tmp_path):
    with DockerHost(old_project) as host:
        shutil.copytree(tmp_path / "deploy", host.host_path("/mnt/old/deploy"))
        assert "move to the current ones" in host.try_shell("docker compose up ctl-1").stderr


def test_new_manifests_refuse_old_volumes_and_leave_them_unchanged(machine):
    new = json.dumps(compose_config()).replace(str(images.DEPLOY), "/mnt/new")
    shutil.copytree(images.DEPLOY, machine.host_path("/mnt/new"))
    assert "this deployment uses slurm.conf" in machine.try_shell("./update").stderr
    machine.check_shell("docker compose stop")
    before = sorted(machine.volume("ctl-1").glob("raft/*"))

    machine.set_project(json.loads(new))
    assert "convert it with the image of 0.4.0" in machine.try_shell("docker compose up ctl-1").stderr
    assert before and sorted(machine.volume("ctl-1").glob("raft/*")) == before
