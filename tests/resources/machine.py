"""A virtual machine with what few machines for tests have: all of cgroup v2, and two sockets with threads and NUMA.

It has Debian's kernel, no network, and sees this machine's files, to which it writes nothing but its output.
`python -m tests.resources.machine SCRIPT [ARGUMENT]` prints what a script of `inside` prints there.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.slurm import roots

INSIDE = Path(__file__).parent / "inside"
PATIENCE_S = 1200
"""Its processors are emulated: on a busy machine the daemons alone take minutes to start."""
_MODULES = "virtio virtio_ring virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci netfs fscache 9pnet 9pnet_virtio"
_MODULES += " 9p overlay"
_INIT = f"""#!/busybox sh
/busybox mkdir /bin /host /own /new; /busybox --install -s /bin
for each in {_MODULES} {_MODULES}; do insmod /$each.ko; done  # in whichever order they need each other
mount -t 9p -o ro,cache=loose,msize=512000 host /host; mount -t tmpfs own /own; mkdir /own/upper /own/work
mount -t overlay -o lowerdir=/host,upperdir=/own/upper,workdir=/own/work root /new
mount -t 9p out /new/mnt; cp /busybox /new
exec switch_root /new /bin/sh -c ': | sh /mnt/run > /mnt/out 2>&1; sync; /busybox poweroff -f'
"""
_FETCH = f"""set -e
apt-get -qq download busybox-static $(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')
for each in *.deb; do dpkg -x $each all; done
mkdir -p first; cp $(find all -type f -path '*bin/busybox') first; install init first
for each in {_MODULES}; do find all -name $each.ko -exec cp {{}} first ';'; done
(cd first; ls | ./busybox cpio -o -H newc) > initrd; mv all/boot/vmlinuz-* kernel; rm -r all first *.deb
"""
_SHAPE = (
    "-accel tcg -cpu Nehalem -m 2G -smp 8,sockets=2,cores=2,threads=2 -nic none -nographic -no-reboot"
    " -object memory-backend-ram,id=a,size=1G -numa node,cpus=0-3,memdev=a"
    " -object memory-backend-ram,id=b,size=1G -numa node,cpus=4-7,memdev=b"
    " -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"
)


def why_not() -> str | None:
    """Why there can be none here."""
    is_possible = shutil.which("qemu-system-x86_64") and os.uname().machine == "x86_64" and os.getuid() == 0
    return None if is_possible else "needs root on x86-64, and the qemu that `make slurm` installs"


def _kernel() -> Path:
    folder = roots.BY_RELEASE["24.11"].directory().with_name("kernel")
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "kernel").exists():
            (folder / "init").write_text(_INIT)
            subprocess.run(["sh", "-c", _FETCH], cwd=folder, check=True, capture_output=True)
    return folder


def run(script: str, argument: str = "", *, cpus: int = 8) -> str:
    """What it prints as root, after `inside/boot`. The ends of the daemons' logs go to stderr."""
    boot, path = _kernel(), f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
    with tempfile.TemporaryDirectory() as out:
        Path(out, "run").write_text(f"export PATH={path}; set -- {argument}; . {INSIDE}/boot; . {INSIDE}/{script}\n")
        own = f"-kernel {boot}/kernel -initrd {boot}/initrd -virtfs local,path={out},mount_tag=out,security_model=none"
        words = [
            "qemu-system-x86_64",
            *f"{_SHAPE} {own}".split(),
            "-append",
            f"console=ttyS0 quiet panic=1 mitigations=off nr_cpus={cpus}",
        ]
        done = subprocess.run(
            ["timeout", str(PATIENCE_S), *words], stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
        for log in sorted(Path(out).glob("*.log")):
            print(log.name, log.read_text(errors="replace")[-8000:], sep="\n", file=sys.stderr)
        assert Path(out, "out").exists(), done
        return Path(out, "out").read_text()


if __name__ == "__main__":
    print(run(*sys.argv[1:]), end="")
