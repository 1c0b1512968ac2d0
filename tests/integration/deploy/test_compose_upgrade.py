"""The documented way to upgrade a Compose deployment that was configured with slurm.conf and key volumes."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.deploy import images
from tests.support.deploy.docker_host import DockerHost, compose_config
from tests.support.upgrade.releases import SECOND_RELEASE
from tests.support.waiting import wait_until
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


def test_upgrade_and_later_restart_keep_jobs_history_accounts_and_homes(machine):
    new = json.dumps(compose_config()).replace(str(images.DEPLOY), "/mnt/new")
    page = (images.PROJECT / "docs/administration/upgrading.md").read_text()
    shutil.copytree(images.DEPLOY, machine.host_path("/mnt/new"))
    machine.exec_in("login", "sacctmgr -i add account physics")
    machine.exec_in("login", "sbatch --wait -o first --wrap 'echo before'", "user")
    held = machine.exec_in("login", "sbatch --parsable --hold -N2 -o second --wrap 'srun echo after'", "user")
    assert "this deployment uses slurm.conf" in machine.try_shell("./update").stderr
    machine.check_shell("set -e\n" + re.search(r"# before the upgrade\n(.*?)```", page, re.DOTALL)[1])

    machine.set_project(json.loads(new))
    marker = machine.volume("ctl-1") / "upgrade"
    marker.unlink()
    assert "may lack the cluster's latest changes" in machine.try_shell("docker compose up ctl-1").stderr
    marker.touch()
    machine.check_shell("sed -i s/batch/other/ /mnt/new/shared/cluster.toml")
    assert "lack PartitionName=batch, so" in machine.try_shell("docker compose up ctl-1").stderr
    machine.check_shell(f"cp {images.DEPLOY}/shared/cluster.toml /mnt/new/shared && {UP}")
    wait_until(lambda: all("is now a controller" in machine.log(name) for name in ("ctl-2", "ctl-3")), 300)

    machine.check_shell(f"docker compose stop && {UP}")
    machine.exec_in("login", f"scontrol release {held}", "user")
    wait_until(lambda: machine.exec_in("login", "sacct -aS now-1day -nXPo state") == "COMPLETED\n" * 2, 300)
    assert machine.exec_in("login", "cat first second", "user").split() == ["before", "after", "after"]
    assert "physics" in machine.exec_in("login", "sacctmgr -nP list account")
    assert machine.exec_in("ctl-3", "flurm cluster status").count("voter") == 2
