"""Bare Debian roots, with nothing but sudo, and a throw-away copy of one in which an ordinary user types.

The bare ones are made by debootstrap once, and kept beside those of `tests.slurm.roots`.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path

from tests.slurm.roots import TRIXIE

USER = "newcomer"
_OF_THIS_NETWORK = ("/etc/resolv.conf", "/etc/hosts")
_AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
_ENTER = """
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" "$2/root"
mount -t proc proc "$2/root/proc"; mount --rbind /dev "$2/root/dev"
[ -z "$3" ] || ip link set lo up
root=$2/root; shift 3
exec chroot "$root" "$@"
"""


def why_not() -> str | None:
    """Why there can be no such roots here."""
    return None if os.geteuid() == 0 and shutil.which("debootstrap") else "needs root and debootstrap"


def bare(suite: str) -> Path:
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


class Machine:
    """A fresh one, whose user may use sudo and has a checkout in ~/flurm. It reaches packages as this machine does."""

    def __init__(self, suite: str, folder: Path, checkout: Path) -> None:
        self._bare, self._folder = bare(suite), folder
        upper = folder / "upper"
        for name in ("work", "root", "upper/etc/sudoers.d", "upper/etc/apt/apt.conf.d", "upper/home"):
            (folder / name).mkdir(parents=True)
        for name in _OF_THIS_NETWORK:
            shutil.copy(name, upper / "etc")
        shutil.copy(_AUTHORITIES, upper / "etc/authorities.crt")
        (upper / "etc/sudoers.d" / USER).write_text(f"{USER} ALL=(ALL) NOPASSWD: ALL\n")
        (upper / "etc/apt/apt.conf.d/90snapshot").write_text('Acquire::Check-Valid-Until "false";\n')
        shutil.copytree(checkout, upper / "home/checkout")
        made = f"useradd -m -s /bin/bash {USER} && mv /home/checkout ~{USER}/flurm && chown -R {USER}: ~{USER}"
        self._run("bash", "-c", made)

    def types(self, lines: list[str], *, offline: bool = False) -> str:
        """What a login shell prints for these lines, each of which has to succeed. `offline`: with a loopback of its
        own and no other network. Whatever it has started ends with it."""
        script = "\n".join(["set -e", "export PIP_CERT=/etc/authorities.crt", "cd ~/flurm", *lines])
        return self._run("su", "--login", USER, "-c", script, offline=offline)

    def _run(self, *command: str, offline: bool = False) -> str:
        apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", *["--net"] * offline]
        done = subprocess.run(
            [*apart, "sh", "-ec", _ENTER, "sh", self._bare, self._folder, "offline" * offline, *command],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout
