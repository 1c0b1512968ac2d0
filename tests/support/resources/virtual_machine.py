"""A QEMU guest with features that test hosts rarely have: full cgroup v2, two sockets, threads and NUMA.

The guest runs Debian's kernel without a network. It sees the host's files but writes only its output to the host. Run
this module with `SCRIPT [ARGUMENT]` to execute a script from `inside/` in the guest and print its output.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.slurm import chroots

GUEST_SCRIPTS = Path(__file__).parent / "inside"
TIMEOUT_S = 1800
"""The CPUs are emulated, so on a busy host the daemons alone take minutes to start."""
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
_FETCH_KERNEL = f"""set -e
apt-get -qq download busybox-static $(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')
for each in *.deb; do dpkg -x $each all; done
mkdir -p first; cp $(find all -type f -path '*bin/busybox') first; install init first
for each in {_MODULES}; do find all -name $each.ko -exec cp {{}} first ';'; done
(cd first; ls | ./busybox cpio -o -H newc) > initrd; mv all/boot/vmlinuz-* kernel; rm -r all first *.deb
"""
_QEMU_OPTIONS = (
    "-accel tcg -cpu Nehalem -m 2G -smp 8,sockets=2,cores=2,threads=2 -nic none -nographic -no-reboot"
    " -object memory-backend-ram,id=a,size=1G -numa node,cpus=0-3,memdev=a"
    " -object memory-backend-ram,id=b,size=1G -numa node,cpus=4-7,memdev=b"
    " -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"
)


def vm_skip_reason() -> str | None:
    """Return why this host cannot run the virtual machine, or None if it can."""
    is_possible = shutil.which("qemu-system-x86_64") and os.uname().machine == "x86_64" and os.getuid() == 0
    return None if is_possible else "needs root on x86-64, and the qemu that `make slurm` installs"


def _ensure_kernel() -> Path:
    """Download the kernel and build the initrd if necessary, and return their directory."""
    directory = chroots.BY_RELEASE["24.11"].directory().with_name("kernel")
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "kernel").exists():
            (directory / "init").write_text(_INIT)
            subprocess.run(["sh", "-c", _FETCH_KERNEL], cwd=directory, check=True, capture_output=True)
    return directory


def run(script: str, argument: str = "", *, cpus: int = 8) -> str:
    """Run `inside/boot` and then `script` as root in the guest, and return the output.

    The tails of the daemons' logs are printed to stderr.
    """
    boot, path = _ensure_kernel(), f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
    with tempfile.TemporaryDirectory() as out:
        Path(out, "run").write_text(
            f"export PATH={path}; set -- {argument}; . {GUEST_SCRIPTS}/boot; . {GUEST_SCRIPTS}/{script}\n"
        )
        boot_options = (
            f"-kernel {boot}/kernel -initrd {boot}/initrd -virtfs local,path={out},mount_tag=out,security_model=none"
        )
        argv = [
            "qemu-system-x86_64",
            *f"{_QEMU_OPTIONS} {boot_options}".split(),
            "-append",
            f"console=ttyS0 quiet panic=1 mitigations=off nr_cpus={cpus}",
        ]
        process = subprocess.run(
            ["timeout", str(TIMEOUT_S), *argv], stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
        for log in sorted(Path(out).glob("*.log")):
            print(log.name, log.read_text(errors="replace")[-8000:], sep="\n", file=sys.stderr)
        assert Path(out, "out").exists(), process
        return Path(out, "out").read_text()


if __name__ == "__main__":
    print(run(*sys.argv[1:]), end="")
