"""Debian's sshd and Slurm's PAM modules for each release, unpacked next to the chroots without installing.

Installing openssh-server would enable it as a service on this host at the next boot. The one-time download takes a few
seconds. Running this module fetches the packages for all releases.
"""

import fcntl
import shutil
import subprocess
from pathlib import Path

from tests.support.slurm import chroots
from tests.support.slurm.cluster import ALL_RELEASES

PACKAGES = "openssh-server openssh-client libpam-slurm-adopt libpam-slurm"
_FETCH = f"""
set -e
for each in /var/lib/apt/lists /var/cache/apt; do mount -t tmpfs tmpfs "$0$each"; done
mount --rbind /dev "$0/dev"
chroot "$0" apt-get -qq update
chroot "$0" apt-get -qq install --download-only --reinstall --no-install-recommends -o Debug::NoLocking=1 {PACKAGES}
for each in "$0"/var/cache/apt/archives/*.deb; do dpkg-deb -x "$each" "$1"; done
"""


def ensure_unpacked(release: str) -> Path:
    """Unpack the packages, and any dependencies missing from the release's root, and return the directory."""
    directory = chroots.directory().with_name(f"logins-{release}")
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_name(f".{directory.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            root = chroots.BY_RELEASE[release].ensure() if release in chroots.BY_RELEASE else "/"
            unfinished = directory.with_name(f".{directory.name}.unfinished")
            shutil.rmtree(unfinished, ignore_errors=True)
            private = ["unshare", "--mount", "--propagation", "private"]
            subprocess.run([*private, "sh", "-c", _FETCH, str(root), str(unfinished)], check=True)
            unfinished.rename(directory)
    return directory


if __name__ == "__main__":
    for release_name in ALL_RELEASES:
        print(ensure_unpacked(release_name))
