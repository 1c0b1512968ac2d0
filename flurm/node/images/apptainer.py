"""Apptainer in a user namespace. Images are unpacked into directories, which need neither FUSE nor loop devices."""

import os
import subprocess
from pathlib import Path

from flurm.node.images.cache import Entry
from flurm.node.images.driver import Driver, Started, open_mount_namespace
from protocol.container_images import Mount

_SHELL_VARIABLES = ("PS1", "PROMPT_COMMAND", "PWD", "OLDPWD", "SHLVL", "_", "APPTAINER_BIND", "SINGULARITY_BIND")
"""Variables that describe the waiting shell and not the image."""


class Apptainer(Driver):
    """The Apptainer commands of one step."""

    def pull(self, source: str) -> Entry:
        """Unpack an image into a directory."""
        root = self.new_root()
        self.run(["--quiet", "build", "--sandbox", "--fix-perms", "--disable-cache", str(root), source], {})
        return {"id": root.name, "bytes": 0, "environment": {}}

    def copy(self, image: Entry) -> Entry:
        """Copy an image's directory."""
        root = self.new_root()
        self.run(["-a", str(self.cache.roots / image["id"]), str(root)], {}, program="cp")
        return {"id": root.name, "bytes": 0, "environment": {}}

    def start(self, entry: Entry, mounts: list[Mount], *, is_named: bool) -> Started:
        """Start a container whose shell waits for input until the step ends."""
        root = self.cache.roots / entry["id"]
        if is_named:
            _create_mount_points(root, mounts)
        else:
            (self.directory / "overlay").mkdir()
        gpus = ["--nv"] if self.section["nvidia_gpus"] else []
        if os.access("/dev/kfd", os.F_OK) and self.section["device_files"]:
            gpus.append("--rocm")
        command = [
            self.section["program"], "--quiet", "exec", "--userns", "--cleanenv", "--no-mount=home,cwd,tmp", "--pwd=/",
            "--writable" if is_named else f"--overlay={self.directory / 'overlay'}", *gpus, *map(_mount_option, mounts),
            str(root), "/bin/sh", "-c", "echo $$; read _",
        ]  # fmt: skip
        with (self.scratch / "err").open("wb") as stderr:
            self._shell = shell = subprocess.Popen(
                command, env=self.environment, cwd="/", stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr
            )
        assert shell.stdout is not None
        # The image's environment scripts may print something first.
        if not (pid := next((int(line) for line in shell.stdout if line.strip().isdigit()), 0)):
            raise self.failure(shell.wait())
        items = (os.fsdecode(item).partition("=") for item in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"))
        variables = {name: value for name, _, value in items if name and name not in _SHELL_VARIABLES}
        if variables.get("LANG") == "C":  # Apptainer sets this, not the image.
            del variables["LANG"]
        return Started(open_mount_namespace(pid), variables)


def _create_mount_points(root: Path, mounts: list[Mount]) -> None:
    """Create the targets of mounts, which Apptainer cannot do without an overlay."""
    for mount in mounts:
        path = root / mount.target.lstrip("/")
        if not os.path.lexists(path) and path.resolve().is_relative_to(root.resolve()):
            is_directory = Path(mount.source).is_dir()
            (path if is_directory else path.parent).mkdir(parents=True, exist_ok=True)
            if not is_directory:
                path.touch()


def _mount_option(mount: Mount) -> str:
    """Return the option for a mount, whose fields are quoted as in CSV."""
    fields = ["type=bind", f"src={mount.source}", f"dst={mount.target}"]
    if mount.is_read_only:
        fields.append("ro")
    return "--mount=" + ",".join('"{}"'.format(field.replace('"', '""')) for field in fields)
