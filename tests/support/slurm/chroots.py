"""Debian chroots, built by debootstrap, that provide newer Slurm releases than the host has.

`TRIXIE` (Debian 13) has the programs of Slurm 24.11; `SID` has those of 26.05 and its library. `ensure()` returns a
chroot's directory and builds the chroot if necessary, which takes minutes. Chroots live under FLURM_ROOTS or
~/.cache/flurm/roots.

Running this module builds the suites named as arguments, or all of them. Requires root, debootstrap and a Debian
mirror.
"""

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple


class Chroot(NamedTuple):
    """A Debian suite, its Slurm release, and the glob patterns of files that a complete chroot contains."""

    suite: str
    release: str
    packages: tuple[str, ...]
    required_files: tuple[str, ...]

    def directory(self) -> Path:
        """Return the chroot's directory, which may not exist yet."""
        base = os.environ.get("FLURM_ROOTS")
        return (Path(base) if base else Path.home() / ".cache" / "flurm" / "roots") / self.suite

    def is_ready(self) -> bool:
        """Return whether the chroot contains all required files."""
        return all(any(self.directory().glob(pattern)) for pattern in self.required_files)

    def unavailable_reason(self) -> str | None:
        """Return why the chroot cannot be used or built on this host, or None if it can."""
        if os.geteuid() != 0:
            return f"a Debian {self.suite} root needs root"
        if not self.is_ready() and shutil.which("debootstrap") is None:
            return f"no Slurm {self.release} in {self.directory()}, and no debootstrap to make it"
        return None

    def ensure(self) -> Path:
        """Build the chroot if necessary and return its directory.

        The chroot is built under a temporary name and renamed when complete. Concurrent callers wait for the first one.
        Raises CalledProcessError or FileExistsError if it cannot be built.
        """
        root = self.directory()
        if self.is_ready():
            return root
        root.parent.mkdir(parents=True, exist_ok=True)
        with (root.parent / f".{self.suite}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not self.is_ready():
                self._create(root)
        return root

    def _create(self, root: Path) -> None:
        if any(root.glob(self.required_files[0])):  # It was built with a shorter package list.
            _install(root, self.packages)
            return
        if root.exists():
            raise FileExistsError(f"{root} is no finished root (no {self.required_files[0]}); remove it and try again")
        unfinished = root.with_name(f".{self.suite}.unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        subprocess.run(
            ["debootstrap", "--variant=minbase", "--include=ca-certificates", self.suite, str(unfinished)], check=True
        )
        _install(unfinished, self.packages)
        unfinished.rename(root)


_RESTD = "usr/sbin/slurmrestd"
_SPANK = "usr/include/slurm/spank.h"
TRIXIE = Chroot(
    "trixie",
    "24.11",
    (
        "slurm-client",
        "slurmctld",
        "slurmd",
        "slurm-wlm-basic-plugins",
        "slurm-wlm-jwt-plugin",
        "sackd",
        "munge",
        "xauth",
        "slurmdbd",
        "slurmrestd",
        "libslurm-dev",
    ),
    ("usr/bin/sbatch", "usr/sbin/slurmctld", "usr/sbin/slurmd", "usr/bin/xauth", "usr/sbin/slurmdbd", _RESTD, _SPANK),
)
SID = Chroot(
    "sid",
    "26.05",
    (
        "slurm-client",
        "slurmctld",
        "slurmd",
        "slurm-wlm-basic-plugins",
        "slurm-wlm-jwt-plugin",
        "slurmdbd",
        "slurmrestd",
        "systemd",
    ),
    ("usr/lib/*/slurm-wlm/libslurmfull.so", "usr/bin/srun", "usr/sbin/slurmd", "usr/sbin/slurmdbd", _RESTD),
)
CHROOTS = (TRIXIE, SID)
BY_RELEASE = {root.release: root for root in CHROOTS}
directory, is_ready, unavailable_reason, ensure = (
    TRIXIE.directory,
    TRIXIE.is_ready,
    TRIXIE.unavailable_reason,
    TRIXIE.ensure,
)
"""Shortcuts for the chroot that most tests use."""


def _install(root: Path, packages: tuple[str, ...]) -> None:
    """Install packages without starting their daemons, with /proc and /dev mounted temporarily."""
    policy = root / "usr/sbin/policy-rc.d"
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    # A rolling suite is mirrored from snapshots, whose index apt may consider expired.
    (root / "etc/apt/apt.conf.d/90flurm").write_text('Acquire::Check-Valid-Until "false";\n')
    script = (
        'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && chroot "$0" apt-get update -q && '
        'DEBIAN_FRONTEND=noninteractive chroot "$0" apt-get install -qy --no-install-recommends "$@" && '
        'chroot "$0" apt-get clean && rm -rf "$0"/var/lib/apt/lists/*'
    )
    private = ["unshare", "--mount", "--propagation", "private"]
    subprocess.run([*private, "sh", "-c", script, str(root), *packages], check=True)


if __name__ == "__main__":
    selected = [root for root in CHROOTS if root.suite in sys.argv[1:] or not sys.argv[1:]]
    for root in selected:
        if reason := root.unavailable_reason():
            sys.exit(reason)
        print(root.ensure())
