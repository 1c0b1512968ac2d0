"""A guest with features that test hosts rarely have: full cgroup v2, two sockets, threads and NUMA.

The guest runs Debian's kernel in QEMU, without a network. It sees the host's files but writes only its output to the
host. Run this module with `SCRIPT [ARGUMENT]` to execute a script from `inside/` in the guest and print its output.

QEMU emulates the CPUs, which makes Python about thirty times slower. User-mode Linux runs programs on the host's CPU,
but it has only one CPU and no cpuset controller.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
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
mount -t hostfs -o ro host /host || mount -t 9p -o ro,cache=loose,msize=512000 host /host
mount -t tmpfs own /own; mkdir /own/upper /own/work
mount -t overlay -o lowerdir=/host,upperdir=/own/upper,workdir=/own/work root /new
mount -t hostfs -o "$host_output" out /new/mnt || mount -t 9p out /new/mnt; cp /busybox /new
exec switch_root /new /bin/sh -c ': | sh /mnt/run > /mnt/out 2>&1; sync; /busybox poweroff -f'
"""
_FETCH_KERNEL = f"""set -e
apt-get -qq download busybox-static $(apt-cache depends $0 | sed -n 's/.*Depends: \\(linux-image\\)/\\1/p') $0
for each in *.deb; do dpkg -x $each all; done
mkdir -p first; cp $(find all -type f -path '*bin/busybox') first; install init first
for each in {_MODULES}; do find all -name $each.ko -exec cp {{}} first ';'; done
(cd first; ls | ./busybox cpio -o -H newc) > initrd
mv $(find all -type f -name 'vmlinuz-*' -o -type f -name linux.uml) kernel; rm -r all first *.deb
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


def _ensure_kernel(package: str) -> Path:
    """Download a Debian kernel package and build its initrd if necessary, and return their directory."""
    directory = chroots.BY_RELEASE["24.11"].directory().with_name(package)
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "kernel").exists():
            (directory / "init").write_text(_INIT)
            subprocess.run(["sh", "-c", _FETCH_KERNEL, package], cwd=directory, check=True, capture_output=True)
    return directory


def qemu(out: str, cpus: int = 8) -> list[str]:
    """Return the command that boots QEMU with `out` as the guest's output directory."""
    boot = _ensure_kernel("linux-image-amd64")
    files = f"-kernel {boot}/kernel -initrd {boot}/initrd -virtfs local,path={out},mount_tag=out,security_model=none"
    kernel_options = f"console=ttyS0 quiet panic=1 mitigations=off nr_cpus={cpus}"
    return ["qemu-system-x86_64", *f"{_QEMU_OPTIONS} {files}".split(), "-append", kernel_options]


def user_mode_linux(out: str) -> list[str]:
    """Return the command that boots user-mode Linux, or QEMU with one CPU if this host cannot run it.

    Older kernels may fail on processors with large register sets, such as those with AMX.
    """
    boot = _ensure_kernel("user-mode-linux")

    def command(directory: str) -> list[str]:
        options = f"mem=1500M con=null con0=null,fd:1 quiet uml_dir={directory} host_output={directory}"
        return [f"{boot}/kernel", f"initrd={boot}/initrd", *options.split()]

    with tempfile.TemporaryDirectory() as probe:
        Path(probe, "run").write_text("echo booted\n")
        _boot(command(probe), timeout_s=60)
        has_booted = Path(probe, "out").exists() and Path(probe, "out").read_text() == "booted\n"
    return command(out) if has_booted else qemu(out, cpus=1)


def _boot(argv: list[str], timeout_s: int) -> subprocess.CompletedProcess[bytes]:
    """Run a guest until it powers off. It gets its own process group, which user-mode Linux signals on exit."""
    return subprocess.run(
        ["timeout", str(timeout_s), *argv], stdin=subprocess.DEVNULL, capture_output=True, check=False, process_group=0
    )


def run(script: str, argument: str = "", *, machine: Callable[[str], list[str]] = qemu) -> str:
    """Run `inside/boot` and then `script` as root in the guest, and return the output.

    The tails of the daemons' logs are printed to stderr.
    """
    path = f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
    with tempfile.TemporaryDirectory() as out:
        Path(out, "run").write_text(
            f"export PATH={path}; set -- {argument}; . {GUEST_SCRIPTS}/boot; . {GUEST_SCRIPTS}/{script}\n"
        )
        process = _boot(machine(out), TIMEOUT_S)
        for log in sorted(Path(out).glob("*.log")):
            print(log.name, log.read_text(errors="replace")[-8000:], sep="\n", file=sys.stderr)
        assert Path(out, "out").exists(), process
        return Path(out, "out").read_text()


if __name__ == "__main__":
    print(run(*sys.argv[1:]), end="")
