"""The keeper's interface to a container runtime, and the code that the runtimes share."""

import abc
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from flurm.node import job_directory, scratch
from flurm.node.event_loop import wait_readable
from flurm.node.images.cache import Cache, Entry
from flurm.node.images.entry import ContainerError
from flurm.portable.syscalls import pidfd_open
from protocol.container_images import Mount

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

TICK_S = 0.5
_MAX_MESSAGE_CHARS = 2000
_PASSED_VARIABLES = (
    r"(?i:(https?|no|all)_proxy)|SSL_CERT_(FILE|DIR)|REGISTRY_AUTH_FILE|DOCKER_CONFIG|APPTAINER_DOCKER_\w+"
)
"""The job's variables that the runtime gets. Others, such as LD_LIBRARY_PATH, are meant for the job's programs."""


class Started(NamedTuple):
    """A container that is ready to be joined."""

    mount_namespace: int
    """A descriptor, which keeps the container's mounts in existence."""
    environment: dict[str, str]
    """The variables that the image sets."""


class Driver(abc.ABC):
    """The commands of one runtime for one step. Its methods raise ContainerError or OSError."""

    def __init__(
        self, plan: StepPlan, cache: Cache, job_environment: dict[str, str], on_tick: Callable[[], None]
    ) -> None:
        """Prepare to run the runtime as the job's user. `on_tick` is called every `TICK_S` while a command runs."""
        self.plan, self.section, self.cache, self._on_tick = plan, plan["image"], cache, on_tick
        self.scratch = Path(scratch.path_of(plan))
        self.directory = cache.steps / self.scratch.name
        self.job_environment = job_environment
        passed = {name: value for name, value in job_environment.items() if re.fullmatch(_PASSED_VARIABLES, name)}
        self.environment = passed | {
            "PATH": self.section["path"],
            "HOME": plan["home"] if os.path.isdir(plan["home"]) else str(self.scratch),  # noqa: PTH112
            "USER": plan["user"],
            "TMPDIR": str(self.directory),
        }

    @abc.abstractmethod
    def pull(self, source: str) -> Entry:
        """Fetch an image into the cache. `source` is TRANSPORT:NAME, or the path of a SIF or squashfs file."""

    @abc.abstractmethod
    def copy(self, image: Entry) -> Entry:
        """Return a writable copy of an image's files, for a named container."""

    @abc.abstractmethod
    def start(self, entry: Entry, mounts: list[Mount], *, is_named: bool) -> Started:
        """Set up a container. Unless it is named, changes to its files last only as long as the step."""

    def prune(self, kept_ids: set[str]) -> None:
        """Remove the content of the cache that has no entry."""
        for path in self.cache.roots.iterdir():
            if path.name not in kept_ids:
                self.remove_tree(path)

    def remove_tree(self, path: Path) -> None:
        """Remove a directory that may hold a container's files."""
        job_directory.remove_tree({"path": str(path)}, -1)

    def new_root(self) -> Path:
        """Return an unused path for a root file system in the cache."""
        return self.cache.roots / os.urandom(8).hex()

    def run(self, arguments: list[str], variables: dict[str, str], program: str = "") -> str:
        """Run the runtime, or another program, and return its output."""
        # Daemons inherit the streams, so a pipe would stay open.
        with open(self.scratch / "out", "w+b") as stdout, open(self.scratch / "err", "w+b") as stderr:
            process = subprocess.Popen(
                [program or self.section["program"], *arguments], env=self.environment | variables, cwd="/",
                stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr,
            )  # fmt: skip
        pidfd = pidfd_open(process.pid)
        while not wait_readable([pidfd], TICK_S):
            self._on_tick()
        os.close(pidfd)
        if process.wait():
            raise self.failure(process.returncode)
        return (self.scratch / "out").read_text(errors="replace")

    def failure(self, status: int) -> ContainerError:
        """Return the error for a command that has failed, with the end of its messages."""
        text = (self.scratch / "err").read_text(errors="replace")
        # Podman's log has warnings that also appear when it succeeds.
        message = (re.sub('(?m)^time=".*\n', "", text).strip() or text.strip())[-_MAX_MESSAGE_CHARS:]
        advice = "; --mem may be too low" if status < 0 else ""
        return ContainerError(message or f"{self.section['runtime']} ended with status {status}{advice}")


def open_mount_namespace(pid: int) -> int:
    """Return a descriptor of a process's mount namespace."""
    return os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
