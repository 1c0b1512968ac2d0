"""Bare systems, and a throw-away copy of one in which an ordinary user types.

Debian's are made by debootstrap once, with nothing but sudo, and kept beside those of `tests.slurm.roots`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests import conda
from tests.slurm.roots import TRIXIE

USER, UID = "newcomer", 1000
_OF_THIS_NETWORK = ("/etc/resolv.conf", "/etc/hosts")
_AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
_APT = 'Acquire::Check-Valid-Until "false"; APT::Install-Recommends "false"; DPkg::Options { "--force-unsafe-io"; };\n'
"""A mirror may be a snapshot; what is only recommended takes minutes, and nothing may depend on it."""
_DONE = "-- the lines are typed --"
_ENTER = f"""
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$2/root"
mount -t proc proc "$2/root/proc"; mount --rbind /dev "$2/root/dev"
[ -z "$3" ] || ip link set lo up
exec chroot --userspec={UID}:{UID} --groups= "$2/root" /usr/bin/env -i -C /home/{USER}/flurm HOME=/home/{USER} \\
    USER={USER} SHELL=/bin/bash PATH=/usr/local/bin:/usr/bin:/bin PIP_CERT=/etc/authorities.crt bash --login -e
"""


def why_not() -> str | None:
    """Why there can be no such roots here."""
    return None if os.geteuid() == 0 and shutil.which("debootstrap") else "needs root and debootstrap"


def debian(suite: str) -> Path:
    """Made where it is missing."""
    root = TRIXIE.directory().parent.with_name("bare") / suite
    root.parent.mkdir(parents=True, exist_ok=True)
    with (root.parent / f".{suite}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            unfinished = root.with_name(f".{suite}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            wanted = ["--variant=minbase", "--include=ca-certificates,sudo"]
            subprocess.run(["debootstrap", *wanted, suite, unfinished], check=True, capture_output=True)
            unfinished.rename(root)
    return root


def like_almalinux(root: Path) -> Path:
    """Not a file of Debian's: the C library of AlmaLinux 9, which is Rocky 9's too, under conda-forge's builds of bash,
    coreutils, Python 3.12 and pipx. There is no dnf, and no compiler."""
    tools = conda.environment("sysroot_linux-64=2.34", "bash", "coreutils", "python=3.12", "pipx", seen_as="/usr")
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


class Machine:
    """A fresh one, whose user may use sudo and has a checkout in ~/flurm. It reaches packages as this machine does."""

    def __init__(self, bare: Path, folder: Path, checkout: Path) -> None:
        self._bare, self._folder = bare, folder
        etc, home = folder / "upper/etc", folder / "upper/home" / USER
        for each in (folder / "work", folder / "root", etc / "sudoers.d", etc / "apt/apt.conf.d", home):
            each.mkdir(parents=True)
        for name in _OF_THIS_NETWORK:
            shutil.copy(name, etc)
        shutil.copy(_AUTHORITIES, etc / "authorities.crt")
        for name, entry in (("passwd", f"x:{UID}:{UID}::/home/{USER}:/bin/bash"), ("group", f"x:{UID}:")):
            (etc / name).write_text(f"{(bare / 'etc' / name).read_text()}{USER}:{entry}\n")
        (etc / "shadow").write_text(f"root:*:::::::\n{USER}:*:::::::\n")
        (etc / "sudoers.d" / USER).write_text(f"{USER} ALL=(ALL) NOPASSWD: ALL\n")
        (etc / "apt/apt.conf.d/90test").write_text(_APT)
        shutil.copytree(checkout, home / "flurm")
        subprocess.run(["chown", "-R", f"{UID}:{UID}", home], check=True)

    @contextlib.contextmanager
    def shell(self, *, offline: bool = False) -> Iterator[Shell]:
        """The user's. `offline`: with a loopback of its own and no other network. What it has started ends with it."""
        apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", *["--net"] * offline]
        with subprocess.Popen(
            [*apart, "sh", "-ec", _ENTER, "sh", self._bare, self._folder, "offline" * offline],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        ) as process:  # fmt: skip
            try:
                yield Shell(process)
            except BaseException:
                process.kill()
                raise


class Shell:
    """A login shell that stays open."""

    def __init__(self, process: subprocess.Popen) -> None:
        self._process = process
        self.network = f"/proc/{process.pid}/ns/net"

    def types(self, *lines: str) -> str:
        """What it prints for these lines, each of which has to succeed."""
        print("{", *lines, f"}} < /dev/null; echo '{_DONE}'", sep="\n", file=self._process.stdin, flush=True)
        printed = ""
        while (line := self._process.stdout.readline()) != f"{_DONE}\n":
            assert line, printed[-6000:]
            printed += line
        return printed
