"""Debian's sshd and Slurm's PAM modules for each release: unpacked beside the roots, and installed nowhere.

Installed, openssh-server would be a service of this machine from its next start on. Fetching them takes a few seconds,
once; `python -m tests.logins.packages` does it for all releases.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
from pathlib import Path

from tests.slurm import roots
from tests.slurm.cluster import ALL_RELEASES

PACKAGES = "openssh-server openssh-client libpam-slurm-adopt libpam-slurm"
_FETCH = f"""
set -e
for each in /var/lib/apt/lists /var/cache/apt; do mount -t tmpfs tmpfs "$0$each"; done
mount --rbind /dev "$0/dev"
chroot "$0" apt-get -qq update
chroot "$0" apt-get -qq install --download-only --reinstall --no-install-recommends -o Debug::NoLocking=1 {PACKAGES}
for each in "$0"/var/cache/apt/archives/*.deb; do dpkg-deb -x "$each" "$1"; done
"""


def unpacked(release: str) -> Path:
    """Where their files are, with those of the packages that they need and the release's root lacks."""
    place = roots.directory().with_name(f"logins-{release}")
    place.parent.mkdir(parents=True, exist_ok=True)
    with place.with_name(f".{place.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not place.exists():
            root = roots.BY_RELEASE[release].ensure() if release in roots.BY_RELEASE else "/"
            unfinished = place.with_name(f".{place.name}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            private = ["unshare", "--mount", "--propagation", "private"]
            subprocess.run([*private, "sh", "-c", _FETCH, str(root), str(unfinished)], check=True)
            unfinished.rename(place)
    return place


if __name__ == "__main__":
    for each in ALL_RELEASES:
        print(unpacked(each))
