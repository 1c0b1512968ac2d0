"""The keeper: the process that sets up a step's container and holds it until the step ends.

The stepd forks it before the tasks. It runs as the user and inside the step's limits, and so does the runtime. It waits
for the first task (see `entry`), pulls the image unless the cache has it, starts the container, and then hands its
namespaces to each task. Signals for the step spare the keeper and its descendants, except for the final SIGKILL.
"""

import contextlib
import hashlib
import json
import os
import select
import shlex
import signal
import socket
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import private_dirs, processes, scratch, spool
from flurm.node.cgroups import Cgroup
from flurm.node.event_loop import EventLoop
from flurm.node.images import entry, identity
from flurm.node.images.apptainer import Apptainer
from flurm.node.images.cache import NAMED, Cache, Entry
from flurm.node.images.detection import APPTAINER, PODMAN
from flurm.node.images.driver import Driver
from flurm.node.images.entry import ContainerError
from flurm.node.images.host_commands import HostCommands
from flurm.node.images.mounts import plan_mounts, resolve_path
from flurm.node.images.podman import Podman
from flurm.node.stepd.helper_processes import fork_as_user
from flurm.portable import kernel, trusted_paths
from flurm.portable.sockets import NO_SIGNAL, get_peer_ids
from flurm.util.user_names import is_same_user
from protocol.container_images import PULL_NOTICE, full_reference, is_file

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

NOTICE_INTERVAL_S = 60.0
_DRIVERS: dict[str, type[Driver]] = {PODMAN: Podman, APPTAINER: Apptainer}
_PULLING, _READY = b"p", b"r"


def start_keeper(plan: StepPlan, cgroup: Cgroup | None, loop: EventLoop) -> int:
    """Fork a step's keeper from its stepd, whose directory is the step's, and return its PID. Raises OSError."""
    _create_user_directory(plan)
    reader, writer = os.pipe()
    loop.watch(reader, select.POLLIN, partial(_record_state, plan, loop, reader))
    with socket.socket(socket.AF_UNIX) as listener, open(writer, "wb", buffering=0):
        listener.bind(entry.SOCKET)
        Path(entry.SOCKET).chmod(0o600)
        os.chown(entry.SOCKET, plan["uid"], -1)
        listener.listen(socket.SOMAXCONN)
        return fork_as_user(plan, cgroup, _Keeper(plan, listener, writer).run, listener.fileno(), writer)


def remove_container(plan: StepPlan) -> None:
    """Remove the files of a step's container, as the user, after all of the step's processes have ended."""
    scratch.remove(plan)  # It names processes that have been killed.
    scratch.create(plan)
    driver = _DRIVERS[plan["image"]["runtime"]](plan, _open_cache(plan), {}, lambda: None)
    try:
        driver.remove_tree(driver.directory)
    finally:
        _kill_descendants()


def _create_user_directory(plan: StepPlan) -> None:
    """Create the user's part of the cache. Its parent belongs to flurmd, so no other user can take the name."""
    parent = trusted_paths.make_directory(
        Path(plan["image"]["cache"]), lambda fd: Path(f"/proc/self/fd/{fd}").chmod(0o755)
    )
    try:
        with contextlib.suppress(FileExistsError):
            os.mkdir(name := str(plan["uid"]), 0o700, dir_fd=parent)
        os.chown(name, plan["uid"], -1, dir_fd=parent, follow_symlinks=False)
    finally:
        os.close(parent)


def _record_state(plan: StepPlan, loop: EventLoop, reader: int, events: int) -> None:
    """Keep the spool's record of a pull up to date, in the stepd."""
    state = os.read(reader, 64)[-1:]
    with contextlib.suppress(OSError):
        if state == _PULLING:
            image = plan["image"]["options"]["container_image"]
            spool.write_record(os.curdir, spool.PULLING, {"image": image, "uid": plan["uid"]})
        else:
            Path(spool.PULLING).unlink()
    if not state:
        loop.unwatch(reader)
        os.close(reader)


def _open_cache(plan: StepPlan) -> Cache:
    section = plan["image"]
    return Cache(Path(section["cache"], str(plan["uid"]), section["runtime"]), section["cache_mib"])


def _kill_descendants() -> None:
    processes.signal_all(processes.descendants(os.getpid()), signal.SIGKILL)


def _on_stepd_death(*_: object) -> None:
    _kill_descendants()
    os._exit(1)


class _Keeper:
    """The keeper's process."""

    def __init__(self, plan: StepPlan, listener: socket.socket, stepd: int) -> None:
        self._plan, self._listener, self._stepd = plan, listener, stepd
        self._options = plan["image"]["options"]
        self._loop = EventLoop()
        self._commands: HostCommands | None = None
        self._namespaces: list[int] = []
        self._pull_started_s = self._next_notice_s = 0.0

    def run(self) -> None:
        """Set up the container for the first task, and serve all tasks until the stepd kills this process."""
        kernel.become_subreaper()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, _on_stepd_death)
        kernel.die_with_parent(signal.SIGTERM)
        while (first := self._accept()) is None:
            pass
        with first:
            self._first = first
            self._send(first, {"asks": True})
            try:
                reply = self._set_up(**json.loads(first.makefile("rb").readline()))
            except (ContainerError, OSError, ValueError) as error:
                reply = {"error": str(error)}
            os.close(self._stepd)
            self._send(first, reply)
        self._loop.watch(self._listener.fileno(), select.POLLIN, partial(self._serve, reply))
        while True:
            self._loop.run_once(self._commands.wake_scripts() if self._commands else None)

    def _accept(self) -> socket.socket | None:
        client = self._listener.accept()[0]
        if get_peer_ids(client)[1] == self._plan["uid"]:
            return client
        client.close()
        return None

    def _serve(self, reply: dict[str, Any], events: int) -> None:
        if client := self._accept():
            with client:
                self._send(client, {"error": ""} if "error" in reply else reply)

    def _send(self, client: socket.socket, message: dict[str, Any]) -> None:
        data = json.dumps(message).encode() + b"\n"
        with contextlib.suppress(OSError):  # The task was killed.
            if sent := socket.send_fds(client, [data], self._namespaces, NO_SIGNAL) if self._namespaces else 0:
                data = data[sent:]
            if data:
                client.sendall(data, NO_SIGNAL)

    def _set_up(self, environment: dict[str, str], cwd: str) -> dict[str, Any]:
        """Start the container and return the message for the tasks."""
        plan = self._plan
        os.chdir(cwd)
        os.umask(0o022)
        scratch.create(plan)
        if not os.geteuid():  # Root's Podman would leave its mounts on the host.
            private_dirs.enter_namespace({})
        mounts, cache = plan_mounts(plan, cwd, environment), _open_cache(plan)
        self._driver = driver = _DRIVERS[plan["image"]["runtime"]](plan, cache, environment, self._report_progress)
        cache.claim_step_directory(driver.directory.name)
        name = self._options.get("container_name")
        content = self._named_container(name, cwd) if name else self._image(cwd)
        os.write(self._stepd, _READY)
        for path in cache.abandoned_step_directories():
            with contextlib.suppress(ContainerError, OSError):  # The next step tries again.
                driver.remove_tree(path)
        commands = HostCommands(driver.directory / "control", environment)
        started = driver.start(content, [commands.mount, *mounts], is_named=bool(name))
        self._namespaces = identity.prepare_entry(plan, started.mount_namespace)
        kept = self._options.get("container_env", "")
        commands.serve(self._loop, entry.container_environment(environment, started.environment, kept), mounts)
        self._commands = commands
        return {
            "environment": started.environment,
            "kept": kept,
            "task_variables": plan["image"]["task_variables"],
            "work_dir": self._options.get("container_workdir", cwd),
        }

    def _named_container(self, name: str, cwd: str) -> Entry:
        """Return the user's container with this name, which is created from the image if it does not exist."""
        cache, key, user = self._driver.cache, NAMED + name, self._plan["user"]
        if (existing := cache.use(key)) and not is_same_user(existing.get("user"), user):
            existing = cache.use(key := f"{key}@{user}")  # The plain name stays with the earlier user of this uid.
        if existing:
            return existing
        if "container_image" not in self._options:
            raise ContainerError(f"you have no container named {name} here; add --container-image to create it")
        if entries := cache.named_entries_over_limit():
            raise ContainerError(
                "your named containers fill your container_cache_size on this node; to delete one, run a job here that "
                f"removes its file: {shlex.join(map(str, entries))}"
            )
        image = self._image(cwd)
        self._begin_pull()
        with cache.locked(self._report_progress):
            if (container := cache.use(key)) is None:
                container = self._driver.copy(image)
                container["user"] = user
                cache.add(key, container)
                self._driver.prune(cache.evict())
        return container

    def _image(self, cwd: str) -> Entry:
        """Return the step's image from the cache, pulling it unless another step has done so."""
        sources, version = self._sources(cwd)
        cache, key = self._driver.cache, hashlib.sha256(os.fsencode(f"{sources[0]} {version}")).hexdigest()
        asked_s = time.time() if self._options.get("container_pull") else 0.0
        if not asked_s and (image := cache.use(key)):
            return image
        self._begin_pull()
        with cache.locked(self._report_progress):
            if not (cache.added_since(key, asked_s) and (image := cache.use(key))):
                cache.add(key, image := self._pull(sources))
                self._driver.prune(cache.evict())
        return image

    def _sources(self, cwd: str) -> tuple[list[str], str]:
        """Return the forms in which to offer the image to the runtime, and a text that changes when its file does."""
        image = self._options["container_image"]
        if not is_file(image):
            return [f"docker://{full_reference(image)}"], ""
        status = Path(path := resolve_path(image, self._plan, cwd)).stat()
        version = f"{status.st_size} {status.st_mtime_ns}"
        if path.endswith((".sif", ".sqsh")) or Path(path).is_dir():
            return [path], version
        return [f"docker-archive:{path}", f"oci-archive:{path}"], version

    def _pull(self, sources: list[str]) -> Entry:
        errors = []
        for source in sources:
            try:
                return self._driver.pull(source)
            except ContainerError as error:
                errors.append(str(error))
        raise ContainerError("\n".join(errors))

    def _begin_pull(self) -> None:
        if not self._pull_started_s:
            os.write(self._stepd, _PULLING)
            self._pull_started_s = time.monotonic()
            self._report_progress()

    def _report_progress(self) -> None:
        """Tell the user about a pull, often enough that the job's first node sees no stall."""
        now_s = time.monotonic()
        if self._pull_started_s and now_s >= self._next_notice_s:
            elapsed = f" ({now_s - self._pull_started_s:.0f} s so far)" if self._next_notice_s else ""
            stall_timeout_s = self._plan.get("run", {}).get("stall_timeout_s", float("inf"))
            self._next_notice_s = now_s + min(NOTICE_INTERVAL_S, stall_timeout_s / 3)
            notice = f"{PULL_NOTICE} {self._options['container_image']} on {self._plan['node']}{elapsed}"
            self._send(self._first, {"notice": notice})
