"""Simulated NVIDIA GPUs for the hosts of a `Network`."""

from tests.support.hosts.network import Host
from tests.support.resources.mock_nvidia import MockNvidia

LIBRARIES = "/run/nvidia"
WITH_LIBRARIES = f"LD_LIBRARY_PATH={LIBRARIES}"
"""The prefix of a command that should find the stand-in libraries."""
_PRIVATE_DRIVER_FILES = """
mount -t tmpfs -o mode=755 tmpfs /proc/driver
mkdir /run/dev; mount -t tmpfs -o mode=755 tmpfs /run/dev; mkdir -m 1777 /run/dev/shm /run/dev/pts
cp -a /dev/{null,zero,random,urandom,fd,stdin,stdout,stderr} /run/dev
mknod -m 666 /run/dev/ptmx c 5 2; mknod -m 666 /run/dev/tty c 5 0; mount -t devpts -o gid=5,mode=620 devpts /run/dev/pts
mount --rbind /run/dev /dev
"""


def install_gpus(host: Host, *minors: int) -> MockNvidia:
    """Give a host its own /dev and /proc/driver with these GPUs."""
    host.check(_PRIVATE_DRIVER_FILES)
    nvidia = MockNvidia(host.path(LIBRARIES), host.path("/"))
    nvidia.add_gpus(*minors)
    return nvidia
