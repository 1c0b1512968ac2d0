"""Minimal root file systems, and disposable copies in which an ordinary user runs commands.

Debian roots are built once by debootstrap, with only sudo, CA certificates and conda-forge's Python added, and cached
beside those of `tests.support.slurm.chroots`.
"""

import contextlib
import fcntl
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support import conda
from tests.support.slurm.chroots import TRIXIE

USER, UID = "newcomer", 1000
_NETWORK_FILES = ("/etc/resolv.conf", "/etc/hosts")
_CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
_APT_CONFIG = (
    'Acquire::Check-Valid-Until "false"; APT::Install-Recommends "false"; DPkg::Options { "--force-unsafe-io"; };\n'
)
"""The mirror may be a snapshot. Recommended packages take minutes to install, and FLURM must not rely on them."""
_DONE_MARKER = "-- the lines are typed --"
_ENTER_SCRIPT = f"""
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$2/root"
mount -t proc proc "$2/root/proc"; mount --rbind /dev "$2/root/dev"
[ -z "$3" ] || ip link set lo up
exec chroot --userspec={UID}:{UID} --groups= "$2/root" /usr/bin/env -i -C /home/{USER}/flurm HOME=/home/{USER} \\
    USER={USER} SHELL=/bin/bash PATH=/usr/local/bin:/usr/bin:/bin PIP_CERT=/etc/authorities.crt bash --login -e
"""


def rootfs_skip_reason() -> str | None:
    """Return why root file systems cannot be built on this host, or None if they can."""
    return None if os.geteuid() == 0 and shutil.which("debootstrap") else "needs root and debootstrap"


def debian_root(suite: str) -> Path:
    """Return the minimal root file system of a Debian suite, building it if necessary."""
    root = TRIXIE.directory().parent.with_name("bare") / f"{suite}-python{conda.PYTHON_VERSION}"
    root.parent.mkdir(parents=True, exist_ok=True)
    with (root.parent / f".{suite}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            unfinished = root.with_name(f".{suite}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            options = ["--variant=minbase", "--include=ca-certificates,sudo"]
            subprocess.run(["debootstrap", *options, suite, unfinished], check=True, capture_output=True)
            conda.install_python(unfinished)
            unfinished.rename(root)
    return root


def build_almalinux_like_root(root: Path) -> Path:
    """Build a root file system that resembles AlmaLinux 9 and contains no Debian files.

    It has the C library of AlmaLinux 9 and Rocky 9, and conda-forge's bash, coreutils, Python and pipx. It has neither
    dnf nor a compiler.
    """
    tools = conda.ensure_conda_env(
        "sysroot_linux-64=2.34", "bash", "coreutils", f"python={conda.PYTHON_VERSION}", "pipx", relocated_prefix="/usr"
    )
    for name in ("dev", "proc", "tmp", "etc"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    subprocess.run(["cp", "--archive", "--reflink=auto", tools, root / "usr"], check=True)
    (root / "bin").symlink_to("usr/bin")
    (root / "usr/bin/sh").symlink_to("bash")
    (root / "lib64").symlink_to("usr/x86_64-conda-linux-gnu/sysroot/lib64")
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/bash\n")
    (root / "etc/group").write_text("root:x:0:\n")
    return root


class FreshMachine:
    """A clean system whose user has sudo and a checkout in ~/flurm. It uses the host's package sources."""

    def __init__(self, base_root: Path, directory: Path, checkout: Path) -> None:
        self._base_root, self._directory = base_root, directory
        etc, home = directory / "upper/etc", directory / "upper/home" / USER
        for path in (directory / "work", directory / "root", etc / "sudoers.d", etc / "apt/apt.conf.d", home):
            path.mkdir(parents=True)
        for name in _NETWORK_FILES:
            shutil.copy(name, etc)
        shutil.copy(_CA_BUNDLE, etc / "authorities.crt")
        for name, entry in (("passwd", f"x:{UID}:{UID}::/home/{USER}:/bin/bash"), ("group", f"x:{UID}:")):
            (etc / name).write_text(f"{(base_root / 'etc' / name).read_text()}{USER}:{entry}\n")
        (etc / "shadow").write_text(f"root:*:::::::\n{USER}:*:::::::\n")
        (etc / "sudoers.d" / USER).write_text(f"{USER} ALL=(ALL) NOPASSWD: ALL\n")
        (etc / "apt/apt.conf.d/90test").write_text(_APT_CONFIG)
        shutil.copytree(checkout, home / "flurm")
        subprocess.run(["chown", "-R", f"{UID}:{UID}", home], check=True)

    @contextlib.contextmanager
    def shell(self, *, offline: bool = False) -> Iterator[Shell]:
        """Open a login shell as the user. Processes that it starts end with it.

        With `offline`, the shell has a private loopback interface and no other network.
        """
        unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", *["--net"] * offline]
        with subprocess.Popen(
            [*unshare, "sh", "-ec", _ENTER_SCRIPT, "sh", self._base_root, self._directory, "offline" * offline],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        ) as process:  # fmt: skip
            try:
                yield Shell(process)
            except BaseException:
                process.kill()
                raise


class Shell:
    """A persistent login shell."""

    def __init__(self, process: subprocess.Popen) -> None:
        self._process = process
        self.network = f"/proc/{process.pid}/ns/net"

    def run(self, *lines: str) -> str:
        """Run the command lines, all of which must succeed, and return their output."""
        print("{", *lines, f"}} < /dev/null; echo '{_DONE_MARKER}'", sep="\n", file=self._process.stdin, flush=True)
        output = ""
        while (line := self._process.stdout.readline()) != f"{_DONE_MARKER}\n":
            assert line, output[-6000:]
            output += line
        return output
