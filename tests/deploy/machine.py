"""A sandbox in which `docker compose` works, as far as `tests.deploy.docker` goes."""

from __future__ import annotations

import dataclasses
import json
import shlex
import shutil
import sys
from pathlib import Path

from tests.deploy import docker, images
from tests.deploy.images import DEPLOY, Image
from tests.slurm.sandbox import PATH, Outcome, Sandbox

COMPOSE = DEPLOY / "compose"
EXPORTER = shutil.which("slurm_exporter")
"""The program of the public image; no registry of packages has it."""


def compose_config(*overrides: str) -> dict:
    """What Docker Compose makes of the files."""
    files = [word for name in ("compose.yaml", *overrides) for word in ("-f", str(COMPOSE / name))]
    words = ["env", "FLURM_DATA=/mnt/alice", "docker-compose", *files, "config", "--format", "json"]
    return json.loads(images.stand_ins()["tools"].run(*words, seeing=images.PROJECT))


class Machine(Sandbox):
    """With the images that the services of `project` name, or their stand-ins; a service without either stays away.
    The image `systemd` is a host on which FLURM is installed."""

    def __init__(self, project: dict) -> None:
        known = images.stand_ins() | {"flurm": images.flurm()}
        known["systemd"] = Image(
            (*known["systemd"].layers, *known["flurm"].layers[1:]), {"PATH": known["flurm"].environment["PATH"]}
        )
        super().__init__(munged=False)
        if EXPORTER is not None:
            known["sckyzo/slurm-exporter"] = self._exporter(known["flurm"], EXPORTER)
        named = {service["image"]: service["image"].partition(":")[0] for service in project["services"].values()}
        found = {image: dataclasses.asdict(known[name]) for image, name in named.items() if name in known}
        self.services = project["services"]
        self.write(f"{docker.HOME}/project.json", json.dumps(project | {"images": found}))
        self.write("/mnt/bin/docker", f'#!/bin/sh\nexec {sys.executable} -IS {docker.__file__} "$@"\n', mode=0o755)

    def _exporter(self, below: Image, program: str) -> Image:
        """As its image: Slurm's commands, and a user without any right."""
        layer = self.outside("/mnt/exporter")
        layer.mkdir()
        shutil.copy(program, layer / "slurm_exporter")
        return Image((*below.layers, "/mnt/exporter"), user="9341:9341", entrypoint=("/slurm_exporter",))

    def attempt(self, command: str) -> Outcome:
        """A line of the shell, typed where the compose files are."""
        return self.run(command, env={"PATH": f"/mnt/bin:{PATH}"}, cwd=str(COMPOSE), timeout_s=900)

    def do(self, command: str) -> str:
        """What it prints; it has to succeed."""
        done = self.attempt(command)
        assert done.exit == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def within(self, service: str, command: str, user: str | None = None) -> str:
        """The same in a service's container."""
        who = f"--user {user}" if user else ""
        return self.do(f"docker compose exec -T {who} {service} bash -c {shlex.quote(command)}")

    def log(self, service: str) -> str:
        return self.read(f"{docker.HOME}/{service}.log")

    def volume(self, name: str) -> Path:
        return self.outside(f"{docker.HOME}/volumes/{name}")
