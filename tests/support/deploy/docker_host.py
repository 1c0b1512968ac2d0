"""A sandbox with the subset of `docker compose` that `tests.support.deploy.fake_docker` implements."""

import dataclasses
import json
import shlex
import shutil
import sys
from pathlib import Path

from tests.support.deploy import fake_docker, images
from tests.support.deploy.images import DEPLOY, Image
from tests.support.slurm.sandbox import PATH, CommandResult, Sandbox

COMPOSE = DEPLOY / "compose"
EXPORTER = shutil.which("slurm_exporter")
"""The binary from the public exporter image. No package registry provides it."""


def compose_config(*overrides: str, deploy: Path = DEPLOY) -> dict:
    """Return the project as the real Docker Compose resolves it from compose.yaml and `overrides`."""
    files = [arg for name in ("compose.yaml", *overrides) for arg in ("-f", str(deploy / "compose" / name))]
    args = ["env", "FLURM_DATA=/mnt/alice", "docker-compose", *files, "config", "--format", "json"]
    return json.loads(images.build_stand_in_images()["tools"].run(*args, bind_dir=deploy.parent))


class DockerHost(Sandbox):
    """A sandbox with the images, or stand-ins, for the services of `project`.

    A service that has neither is not started. The image `systemd` is a host with FLURM installed.
    """

    def __init__(self, project: dict) -> None:
        available = images.build_stand_in_images() | {"flurm": images.build_flurm_image()}
        if any(service["image"] == "systemd" for service in project["services"].values()):
            available["systemd"] = images.build_host_image(available["flurm"])
        super().__init__(munged=False)
        if EXPORTER is not None:
            available["sckyzo/slurm-exporter"] = self._make_exporter_image(available["flurm"], EXPORTER)
        self._images = available
        self.write("/mnt/bin/docker", f'#!/bin/sh\nexec {sys.executable} -IS {fake_docker.__file__} "$@"\n', mode=0o755)
        self.set_project(project)

    def set_project(self, project: dict, **other_images: Image) -> None:
        """Replace the services, as editing the Compose files does. Containers and volumes remain."""
        available = self._images | other_images
        base_names = {service["image"]: service["image"].partition(":")[0] for service in project["services"].values()}
        resolved = {
            image: dataclasses.asdict(available[name]) for image, name in base_names.items() if name in available
        }
        self.services = project["services"]
        self.write(f"{fake_docker.HOME}/project.json", json.dumps(project | {"images": resolved}))

    def _make_exporter_image(self, base: Image, program: str) -> Image:
        """Build an equivalent of the exporter's image, with Slurm's commands and an unprivileged user."""
        layer = self.host_path("/mnt/exporter")
        layer.mkdir()
        shutil.copy(program, layer / "slurm_exporter")
        return Image((*base.layers, "/mnt/exporter"), user="9341:9341", entrypoint=("/slurm_exporter",))

    def try_shell(self, command: str) -> CommandResult:
        """Run a shell command in the directory of the Compose files and return its outcome."""
        return self.run(command, env={"PATH": f"/mnt/bin:{PATH}"}, cwd=str(COMPOSE), timeout_s=900)

    def check_shell(self, command: str) -> str:
        """Run a command like `try_shell`, assert that it succeeds and return its stdout."""
        result = self.try_shell(command)
        assert result.exit == 0, f"{command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def exec_in(self, service: str, command: str, user: str | None = None) -> str:
        """Run a shell command in a service's container, assert that it succeeds and return its stdout."""
        user_option = f"--user {user}" if user else ""
        return self.check_shell(f"docker compose exec -T {user_option} {service} bash -c {shlex.quote(command)}")

    def log(self, service: str) -> str:
        return self.read(f"{fake_docker.HOME}/{service}.log")

    def volume(self, name: str) -> Path:
        return self.host_path(f"{fake_docker.HOME}/volumes/{name}")
