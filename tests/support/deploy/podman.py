"""Machines that run the real Docker Compose against Podman, on the private network of `tests.support.hosts.network`.

buildah builds FLURM's Dockerfile and the stand-ins for the public images. Their layers are cached beside those of
`tests.support.deploy.images`, so only the first run takes minutes. `python -m tests.support.deploy.podman` builds them
in advance.

The machines have no systemd and no cgroup controllers, so a loop starts the health checks, and limits are removed.
"""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

from tests.support.deploy import images
from tests.support.deploy.docker_host import COMPOSE
from tests.support.hosts.network import TIMEOUT_S, Network
from tests.support.node.cgroup_tree import CAN_CREATE_CGROUPS
from tests.support.slurm.hosts import add_host
from tests.support.slurm.sandbox import PATH, CommandResult
from tests.support.waiting import wait_until

STORE = images.STORE.with_name("podman")
COMPOSE_PROGRAM = Path(sys.prefix, "compose/bin/docker-compose")
"""The program that .ci/setup-compose installs."""
WITHOUT_IMAGE = ("grafana", "slurm-exporter")
"""The services for which Debian has no package."""
_STAND_INS = ("mariadb", "prom/prometheus", "prom/node-exporter")

_ENGINE = r"""
set -e
disk=$1 store=$2 socket=$3
mount --make-rshared /
mkdir -p $disk /run/bin /var/lib/containers
mount --bind $disk /var/lib/containers
mount -t tmpfs tmpfs /dev/shm
umount --recursive /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir /sys/fs/cgroup/engine
for pid in $(< /sys/fs/cgroup/cgroup.procs); do echo $pid > /sys/fs/cgroup/engine/cgroup.procs || true; done
echo nameserver 10.0.0.254 > /run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
for name in iptables ip6tables; do ln -s $(command -v xtables-legacy-multi) /run/bin/$name; done
export PATH=/run/bin:$PATH CONTAINERS_CONF=/run/containers.conf CONTAINERS_STORAGE_CONF=/run/storage.conf
cat > $CONTAINERS_CONF <<END
[containers]
default_ulimits = []
pids_limit = 0
[network]
network_backend = "netavark"
network_config_dir = "/var/lib/containers/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc" # crun needs CAP_SYS_RESOURCE, which root lacks in some virtual machines.
END
cat > $CONTAINERS_STORAGE_CONF <<END
[storage]
driver = "overlay"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage"
options.additionalimagestores = ["$store"]
END
podman info > /dev/null
while sleep 1; do
    for id in $(podman ps --quiet --filter health=starting); do podman healthcheck run $id > /dev/null || true; done
done &
exec podman system service --time 0 unix://$socket
"""


def skip_reason() -> str | None:
    """Return why Compose cannot run on this host, or None if it can."""
    if missing := [name for name in ("podman", "buildah", "runc") if not shutil.which(name)]:
        return f"needs {', '.join(missing)}"
    if not COMPOSE_PROGRAM.exists():
        return "needs Docker Compose 2, which `make thorough PART=compose` takes from micromamba or the PATH"
    return images.skip_reason() or (None if CAN_CREATE_CGROUPS else "Podman needs a cgroup v2 to write to")


def build_images() -> None:
    """Build the images of compose.yaml from the current source, under the names that it uses."""
    bases, services = images.build_base_images(), _read_services("compose.yaml")
    STORE.mkdir(parents=True, exist_ok=True)
    with (STORE / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        present = _buildah("images", "--format", "{{.Name}}:{{.Tag}}").split()
        for tag, base in bases.items():
            if (name := f"docker.io/library/{tag}") not in present:
                _import_base(base, name)
        before = set(_buildah("images", "--quiet", "--filter", "reference=flurm:local").split())
        _build(images.DEPLOY / "container/Dockerfile", "docker.io/library/flurm:local")
        for replaced in before - set(_buildah("images", "--quiet", "--filter", "reference=flurm:local").split()):
            _buildah("rmi", replaced)
        for image in {service.get("image", "") for service in services.values()}:
            if (stage := image.partition(":")[0]) in _STAND_INS:
                name = f"docker.io/{'' if '/' in image else 'library/'}{image}"
                _build(Path(__file__).with_name("stand_ins.Dockerfile"), name, "--target", stage)


def _import_base(base: images.Image, name: str) -> None:
    container = _buildah("from", "scratch").strip()
    for layer in base.layers:
        _buildah("add", container, layer, "/")
    variables = {"PATH": f"/usr/local/sbin:/usr/local/bin:{PATH}", "PIP_CERT": "/run/authorities.pem"}
    variables |= {name: os.environ[name] for name in ("PIP_INDEX_URL",) if name in os.environ}
    _buildah("config", *(f"--env={name}={value}" for name, value in variables.items()), container)
    _buildah("commit", "--rm", container, name)


def _build(dockerfile: Path, name: str, *options: str) -> None:
    ignored = images.DEPLOY / "container/Dockerfile.dockerignore"
    options += ("--ignorefile", str(ignored)) if dockerfile.parent == ignored.parent else ()
    options += ("--volume", f"{images.ca_bundle()}:/run/authorities.pem:ro", "--isolation", "chroot")
    options += ("--layers", "--pull-never", "--network", "host", "--file", str(dockerfile), "--tag", name)
    _buildah("build", *options, str(images.PROJECT))


def _buildah(*args: str) -> str:
    storage = ["--storage-driver", "overlay", "--root", str(STORE / "images"), "--runroot", str(STORE / "run")]
    command = ["unshare", "--mount", "buildah", *storage, *args]
    result = subprocess.run(command, capture_output=True, text=True, umask=0o022, check=False)
    assert result.returncode == 0, f"{shlex.join(command)}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
    return result.stdout


def _read_services(file: str) -> dict[str, dict]:
    return yaml.safe_load((COMPOSE / file).read_text())["services"]


class PodmanHost:
    """A machine with its own address, firewall and Podman, on which `docker compose` works on one project."""

    def __init__(self, network: Network, name: str, address: str, disk: Path, cgroup: Path, file: str) -> None:
        """Boot a machine for the Compose file `file`. It keeps its containers in `disk`, and below `cgroup`."""
        self.address, self.files, self._sandbox = address, [file], network.sandbox
        self._directory = f"/mnt/{name}"
        lines = ["services:"]
        for service in _read_services(file):
            profiles = "[without-image]" if service in WITHOUT_IMAGE else "[]"
            lines.append(f"  {service}: {{ mem_limit: !reset null, profiles: {profiles} }}")
        self._sandbox.write(f"{self._directory}/test.yaml", "\n".join(lines))
        script = (
            f'#!/bin/sh\nshift\nCOMPOSE_FILE=$COMPOSE_FILE:{self._directory}/test.yaml exec {COMPOSE_PROGRAM} "$@"\n'
        )
        self._sandbox.write(f"{self._directory}/docker", script, mode=0o755)
        self._enter = add_host(self._sandbox, name, address, "/run")
        (cgroup / name).mkdir()
        engine = ["bash", "-c", _ENGINE, "engine", str(disk / name), str(STORE / "images"), f"{self._directory}/socket"]
        command = f"echo 0 > {cgroup / name}/cgroup.procs && exec {self._enter} unshare -C -m -i {shlex.join(engine)}"
        process = self._sandbox.spawn(["bash", "-c", command], f"{self._directory}/log")
        socket = self._sandbox.host_path(f"{self._directory}/socket")
        wait_until(lambda: socket.exists() or process.poll() is not None, TIMEOUT_S)
        assert socket.exists(), self._sandbox.read(f"{self._directory}/log")
        self.variables = {"DOCKER_HOST": f"unix://{self._directory}/socket"}

    def run(self, command: str) -> CommandResult:
        """Run a shell command on this machine, in the directory of the Compose files."""
        path = f"{self._directory}:{Path(sys.executable).parent}:{PATH}"
        env = {"PATH": path, "HOME": self._directory, "COMPOSE_FILE": ":".join(self.files)} | self.variables
        inside = f"{self._enter} env -C {COMPOSE} bash -ec {shlex.quote(command)}"
        return self._sandbox.run(inside, env=env | {"COMPOSE_DISABLE_ENV_FILE": "1"}, timeout_s=2 * TIMEOUT_S)

    def check(self, command: str) -> str:
        """Run a command like `run`, assert that it succeeds and return its stdout."""
        result = self.run(command)
        assert result.exit == 0, f"{command[:200]}: exit {result.exit}\n{result.stdout}{result.stderr[-3000:]}"
        return result.stdout

    def exec_in(self, service: str, command: str, user: str | None = None) -> str:
        """Run a shell command in a service's container, assert that it succeeds and return its stdout."""
        options = f"--user {user}" if user else ""
        return self.check(f"docker compose exec -T {options} {service} bash -ec {shlex.quote(command)}")

    def log_tails(self) -> str:
        """Return the end of each container's log."""
        return self.run("docker compose logs --tail 15").stdout


if __name__ == "__main__":
    if reason := skip_reason():
        raise SystemExit(reason)
    build_images()
