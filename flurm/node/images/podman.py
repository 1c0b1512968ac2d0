"""Rootless Podman, with state of its own for each step.

Podman normally keeps one pause process and one database for each user, below /run/user. A job has no such directory,
and a process that jobs share would be in the cgroup of one of them. So each step has its own runtime directory and
container store, and reads the user's image store as an additional one. Once the keeper holds the container's
namespaces, conmon and the pause process have nothing left to do and are killed.
"""

import contextlib
import json
import os
import signal
from pathlib import Path

from flurm.node import processes
from flurm.node.images.cache import Entry
from flurm.node.images.detection import has_subordinate_ids
from flurm.node.images.driver import Driver, Started, open_mount_namespace
from flurm.node.images.entry import ContainerError
from protocol.container_images import Mount

_CONTAINERS_CONF = """
[containers]
default_ulimits = []
default_sysctls = []
keyring = false
[network]
network_config_dir = {networks}
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
static_dir = {state}
tmp_dir = {tmp}
"""
_STORAGE_CONF = """
[storage]
driver = "overlay"
runroot = {run}
graphroot = {store}
rootless_storage_path = {store}
[storage.options]
additionalimagestores = {images}
[storage.options.overlay]
ignore_chown_errors = {flattens_owners}
"""
_RUN_OPTIONS = (
    "--detach", "--interactive", "--pull=never", "--user=0:0", "--workdir=/", "--entrypoint=/bin/sh",
    "--network=host", "--uts=host", "--cgroupns=host", "--cgroups=disabled",
    "--group-add=keep-groups",  # Otherwise crun cannot reach a directory or device that only a group may use.
    "--no-hosts", "--no-healthcheck", "--image-volume=ignore", "--log-driver=none",
    "--security-opt=label=disable", "--security-opt=seccomp=unconfined", "--security-opt=unmask=ALL",
)  # fmt: skip
_COPY_SCRIPT = 'root=$("$0" image mount "$1") && cp -a "$root" "$2"; status=$?; "$0" image unmount "$1"; exit $status'
_PULLING, _RUNNING = "get", "run"
"""The step's two instances of Podman. Only the first writes to the image store."""
_HOST_MOUNTS = (
    Mount("/etc/hosts", "/etc/hosts", is_read_only=True),
    Mount("/dev/shm", "/dev/shm"),  # noqa: S108
    Mount("/proc", "/proc"),  # Tasks stay in the host's PID namespace, but --cgroups=disabled excludes --pid=host.
)
_HOST_DEVICES = ("/dev/infiniband", "/dev/fuse")


class Podman(Driver):
    """The Podman commands of one step."""

    def pull(self, source: str) -> Entry:
        """Pull or load an image into the user's image store."""
        if source.endswith(".sqsh"):
            raise ContainerError("Podman cannot read a squashfs file; name the image in its registry")
        image_id = self._podman(_PULLING, "pull", "--quiet", f"sif:{source}" if source[0] == "/" else source).split()[
            -1
        ]
        [image] = json.loads(self._podman(_PULLING, "image", "inspect", image_id))
        # Podman removes an image without a name together with one that was built on it.
        self._podman(_PULLING, "tag", image_id, f"localhost/flurm:{image_id}")
        variables = (item.partition("=") for item in image["Config"].get("Env") or ())
        return {"id": image["Id"], "bytes": image["Size"], "environment": {name: text for name, _, text in variables}}

    def copy(self, image: Entry) -> Entry:
        """Copy an image's files to a directory."""
        root = self.new_root()
        if os.geteuid():
            self._podman(_PULLING, "unshare", "sh", "-c", _COPY_SCRIPT, self.section["program"], image["id"], str(root))
        else:
            mounted = self._podman(_PULLING, "image", "mount", image["id"]).strip()
            self.run(["-a", mounted, str(root)], {}, program="cp")
            self._podman(_PULLING, "image", "unmount", image["id"])
        return {"id": root.name, "bytes": 0, "environment": image["environment"]}

    def start(self, entry: Entry, mounts: list[Mount], *, is_named: bool) -> Started:
        """Start a container whose shell waits for input, take its mount namespace, and end Podman's processes."""
        pid_files = [self.scratch / name for name in ("conmon.pid", "container.pid")]
        shared = [mount for mount in _HOST_MOUNTS if all(other.target != mount.target for other in mounts)]
        self._replace_cdi_specs()
        self._podman(
            _RUNNING, "run", *_RUN_OPTIONS, f"--conmon-pidfile={pid_files[0]}", f"--pidfile={pid_files[1]}",
            *map(_mount_option, [*shared, *mounts]), *(f"--device={name}" for name in self._devices()),
            *(("--rootfs", str(self.cache.roots / entry["id"])) if is_named else (entry["id"],)), "-c", "read _",
        )  # fmt: skip
        conmon, shell = (int(path.read_text()) for path in pid_files)
        try:
            namespace = open_mount_namespace(shell)
        except FileNotFoundError, ProcessLookupError:
            raise ContainerError("the image's /bin/sh does not run; is it for this node's architecture?") from None
        pauses = [int(path.read_text()) for path in self.scratch.glob("*/**/pause.pid")]
        own = {int(pid): pid for pid in processes.descendants(os.getpid())}
        # conmon goes first, or it would have Podman unmount the container.
        for pid in filter(own.__contains__, (conmon, shell, *pauses)):
            processes.signal_all([own[pid]], signal.SIGKILL)
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, 0)
        return Started(namespace, entry["environment"])

    def prune(self, kept_ids: set[str]) -> None:
        """Remove the directories and images that have no entry."""
        super().prune(kept_ids)
        stored = {item.removeprefix("sha256:") for item in self._podman(_PULLING, "images", "-q", "--no-trunc").split()}
        if unused := stored - kept_ids:
            self._podman(_PULLING, "rmi", "--force", *unused)

    def remove_tree(self, path: Path) -> None:
        """Remove a directory, including files that belong to the user's subordinate IDs."""
        try:
            super().remove_tree(path)
        except PermissionError:
            self._podman(_PULLING, "unshare", "rm", "-rf", str(path))

    def _replace_cdi_specs(self) -> None:
        """Mount the plan's copies over the node's CDI specifications, in the mount namespace of this step's Podman."""
        for number, (path, text) in enumerate(self.section["cdi_copies"].items()):
            (copy := self.scratch / f"cdi{number}").write_text(text)
            arguments = ["--no-mtab", "--bind", str(copy), path]
            if os.geteuid():
                self._podman(_RUNNING, "unshare", "mount", *arguments)
            else:
                self.run(arguments, {}, program="mount")

    def _devices(self) -> list[str]:
        files = self.section["device_files"]
        shared = [*_HOST_DEVICES, *(["/dev/kfd"] if any(file.startswith("/dev/dri/") for file in files) else [])]
        return [*self.section["nvidia_gpus"], *files, *(file for file in shared if os.access(file, os.R_OK))]

    def _podman(self, instance: str, *arguments: str) -> str:
        directory = self.scratch / instance
        if not directory.exists():
            self._configure(directory)
        variables = {
            "XDG_RUNTIME_DIR": directory,
            "CONTAINERS_CONF": directory / "containers.conf",
            "CONTAINERS_STORAGE_CONF": directory / "storage.conf",
            "XDG_DATA_HOME": self.cache.directory,
        }
        return self.run(list(arguments), {name: str(path) for name, path in variables.items()})

    def _configure(self, directory: Path) -> None:
        """Write the configuration of an instance into its runtime directory."""
        directory.mkdir(0o700)
        images, is_pulling = self.cache.directory / "store", directory.name == _PULLING
        has_ids = not os.geteuid() or has_subordinate_ids(self.plan["user"], self.plan["uid"])
        settings = {
            "networks": str(directory / "networks"),
            "state": str(directory / "state"),
            "tmp": str(directory / "libpod/tmp"),
            "run": str(directory),
            "store": str(images if is_pulling else self.directory / "store"),
            "images": [] if is_pulling else [str(images)],
            "flattens_owners": str(not has_ids).lower(),
        }
        values = {name: json.dumps(value, ensure_ascii=False) for name, value in settings.items()}
        (directory / "containers.conf").write_text(_CONTAINERS_CONF.format(**values))
        (directory / "storage.conf").write_text(_STORAGE_CONF.format(**values))
        if is_pulling:
            self._link_login(directory / "containers/auth.json")

    def _link_login(self, link: Path) -> None:
        """Let Podman find a login that `podman login` has stored in the user's own runtime directory."""
        uid = self.plan["uid"]
        own = (self.job_environment.get("XDG_RUNTIME_DIR"), f"/run/user/{uid}", f"/tmp/podman-run-{uid}")  # noqa: S108
        stored = [
            *(Path(base, "containers/auth.json") for base in own if base),
            Path(f"/run/containers/{uid}/auth.json"),
        ]
        for path in stored:
            with contextlib.suppress(OSError):
                if path.stat().st_uid == uid:
                    link.parent.mkdir()
                    link.symlink_to(path)
                    return


def _mount_option(mount: Mount) -> str:
    """Return the option for a mount. Paths cannot contain colons in one form, nor commas in the other."""
    if ":" in mount.source + mount.target:
        mount_option = ",ro" if mount.is_read_only else ""
        return f"--mount=type=bind,src={mount.source},dst={mount.target}{mount_option}"
    volume_option = ":ro" if mount.is_read_only else ""
    return f"--volume={mount.source}:{mount.target}{volume_option}"
