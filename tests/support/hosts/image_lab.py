"""A joined cluster with default settings whose nodes have a container runtime, and each a registry on loopback.

    with ImageLab.create(directory) as lab:
        assert lab.check(f"flurm srun -Q --container-image {IMAGE} cat /etc/image").endswith("base\\n")

Users have no login session. alice has a subuid range, and bob has none. Each is in a group of-USER. node1
has four simulated GPUs. The controller runs no jobs.
"""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts import image_files
from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.resources.mock_nvidia import uuid_of
from tests.support.slurm.sandbox import CommandResult
from tests.support.waiting import wait_until

REGISTRY, PRIVATE_REGISTRY = "127.0.0.1:5000", "127.0.0.1:5001"
"""Two servers of the same images. The second admits only alice, with the password "secret"."""
IMAGE = f"{REGISTRY}/lab/base:1"
GPUS = 4
needs_podman = pytest.mark.skipif(
    not all(map(shutil.which, ("podman", "crun", "newuidmap", "docker-registry", image_files.PYTHON))),
    reason="needs podman, crun, uidmap, docker-registry and python3",
)
_HTPASSWD = "alice:$2b$04$bxH92KSWsoy68UI0jiUSyugZyYrmqhbFSAxew1I96NH4ZelzzP5my"
_ADD_GROUPS = "printf '%s\\n' of-alice:x:4001:alice of-bob:x:4002:bob >> /etc/group"
_SET_UP = """
mkdir -p {disk}/{{lib,spool,alice,bob}} /etc/containers/registries.conf.d /etc/flurm /etc/cdi
for name in lib spool; do mount --bind {disk}/$name /var/$name; done
for user in alice bob; do chown $user: {disk}/$user; mount --bind {disk}/$user /mnt/$user; done
mount -t cgroup2 -o ro cgroup2 /sys/fs/cgroup
echo alice:200000:65536 | tee /etc/subuid > /etc/subgid
printf '[[registry]]\\nlocation = "%s"\\ninsecure = true\\n' {registries} > /etc/containers/registries.conf.d/lab.conf
printf '[flurm.slurmd]\\ncpus = 8\\nmemory = 8000\\n' > /etc/flurm/flurm.toml
"""
_RESTART = f"""
pid=$(< /var/spool/flurm/slurmd/flurmd.pid); kill -{{signal}} $pid
while [ -e /proc/$pid ]; do sleep 0.1; done; {WITH_LIBRARIES} flurmd"""
_ROOT_PODMAN = "podman --root /var/lib/seed --runroot /run/seed --events-backend none --cgroup-manager cgroupfs"


class ImageLab:
    """The controller `ctl1` and the nodes `node1` and `node2`, which share no files except `directory`."""

    def __init__(self, network: Network, directory: Path, settings: dict[str, str]) -> None:
        self.network, self.directory, self._base = network, directory, image_files.base_layer()
        self.controller = network.add("ctl1")
        self.controller.check(_ADD_GROUPS)
        self._join = self.controller.init()
        for key, value in settings.items():
            self.controller.check(f"flurm config set {key} {value}")
        self.nodes = [self._add_node("node1", has_gpus=True), self._add_node("node2", has_gpus=False)]
        self.push("base")

    @classmethod
    @contextlib.contextmanager
    def create(cls, directory: Path, *visible: Path, **settings: str) -> Iterator[ImageLab]:
        """Yield a new lab that keeps its files in `directory`. `settings` are keys of its configuration."""
        directory.chmod(0o755)
        with Network(directory, *visible, has_slurm=False) as network:
            yield cls(network, directory, settings)

    def run(self, command: str, user: str = "alice") -> CommandResult:
        """Run a shell command on node1."""
        return self.nodes[0].run(command, user)

    def check(self, command: str, user: str = "alice") -> str:
        """Run a shell command on node1 that must succeed, and return its output."""
        return self.nodes[0].check(command, user)

    def submit(self, arguments: str, user: str = "alice") -> str:
        """Submit a job to node1 and return its ID."""
        return self.check(f"flurm submit --parsable -w node1 {arguments}", user).strip()

    def wait_for(self, command: str, text: str, user: str = "alice") -> str:
        """Repeat a command until its output contains a text, and return that output."""
        try:
            return wait_until(lambda: text in (output := self.run(command, user).stdout) and output, TIMEOUT_S / 4)
        except AssertionError as error:
            raise AssertionError(f"no {text!r} in {self.run(command, user)}") from error

    def write_archive(self, name: str, padding_mib: int = 0) -> Path:
        """Write an image whose /etc/image contains `name`, and return the archive's path."""
        image_files.write_archive(path := self.directory / f"{name}.tar", name, self._base, padding_mib)
        return path

    def write_oci_archive(self, name: str) -> Path:
        """Write an image in the format of the OCI, and return the archive's path."""
        image_id = f"$({_ROOT_PODMAN} pull -q docker-archive:{self.write_archive(name)})"
        self.check(f"{_ROOT_PODMAN} push -q {image_id} oci-archive:{self.directory}/oci.tar", "root")
        return self.directory / "oci.tar"

    def push(self, name: str, padding_mib: int = 0, tag: str = "") -> str:
        """Put a new image into the registry and return its reference."""
        reference = f"{REGISTRY}/lab/{tag or name}:1"
        image_id = f"$({_ROOT_PODMAN} pull -q docker-archive:{self.write_archive(name, padding_mib)})"
        self.check(f"{_ROOT_PODMAN} push -q --digestfile /run/digest {image_id} docker://{reference}", "root")
        return reference

    def last_digest(self) -> str:
        """Return the digest of the image that was pushed last."""
        return self.check("cat /run/digest", "root")

    def count_pulls(self, node: Host, name: str) -> int:
        """Return how often a node has fetched the manifest of an image."""
        return node.path("/run/registry.log").read_text().count(f'"GET /v2/lab/{name}/manifests/1 ')

    @contextlib.contextmanager
    def registry_stopped(self, node: Host) -> Iterator[None]:
        """Make a node's pulls hang."""
        node.check("kill -STOP $(< /run/registry.pid)")
        try:
            yield
        finally:
            node.check("kill -CONT $(< /run/registry.pid)")

    def crash_flurmd(self) -> None:
        """Kill the daemon of node1 and start it again."""
        self.check(_RESTART.format(signal="KILL"), "root")

    @contextlib.contextmanager
    def without_program(self, node: Host, name: str) -> Iterator[None]:
        """Restart the daemon of a node while one of its programs is not executable."""
        node.check(f"mount --bind /dev/null /usr/bin/{name}; {_RESTART.format(signal='TERM')}")
        try:
            yield
        finally:
            node.check(f"umount /usr/bin/{name}; {_RESTART.format(signal='TERM')}")

    def processes(self, user: str = "alice") -> list[str]:
        """Return the command lines of a user's processes on the nodes, without FLURM's warm client."""
        lines = (line for node in self.nodes for line in node.run(f"ps -u {user} -o args=").stdout.splitlines())
        return [line for line in lines if "warm" not in line]

    def _add_node(self, name: str, *, has_gpus: bool) -> Host:
        node = self.network.add(name)
        node.check(_ADD_GROUPS)
        node.check(_SET_UP.format(disk=self.directory / name, registries=f"{REGISTRY} {PRIVATE_REGISTRY}"))
        if has_gpus:
            install_gpus(node, *range(GPUS))
            node.check("mknod -m 666 /dev/full c 1 7")
            _write_cdi_spec(node)
        self._start_registry(node, "registry", REGISTRY, {})
        node.path("/run/htpasswd").write_text(_HTPASSWD)
        self._start_registry(node, "private", PRIVATE_REGISTRY, {"htpasswd": {"realm": "lab", "path": "/run/htpasswd"}})
        node.check(f"{WITH_LIBRARIES * has_gpus} {self._join.node}")
        return node

    def _start_registry(self, node: Host, name: str, address: str, auth: dict[str, object]) -> None:
        storage = {"filesystem": {"rootdirectory": str(self.directory / "registry")}}
        config = {"version": "0.1", "storage": storage, "http": {"addr": address}} | ({"auth": auth} if auth else {})
        node.path(f"/run/{name}.yml").write_text(json.dumps(config))
        node.spawn(f"echo $$ > /run/{name}.pid; exec docker-registry serve /run/{name}.yml", f"/run/{name}.log")
        wait_until(lambda: node.run(f"exec 3<> /dev/tcp/{address.replace(':', '/')}").exit == 0, TIMEOUT_S)


def _write_cdi_spec(node: Host) -> None:
    """Make the simulated GPUs character devices, and describe them as nvidia-ctk 1.19 would."""
    devices = []
    for index in range(GPUS):
        (path := node.path(f"/dev/nvidia{index}")).unlink()
        node.check(f"mknod -m 666 /dev/{path.name} c 1 3")
        edits = {"deviceNodes": [{"path": f"/dev/{path.name}"}], "additionalGids": [44]}
        devices += [{"name": name, "containerEdits": edits} for name in (str(index), uuid_of(index))]
    spec = {"cdiVersion": "0.7.0", "kind": "nvidia.com/gpu", "devices": devices}
    node.path("/etc/cdi/nvidia.json").write_text(json.dumps(spec))
