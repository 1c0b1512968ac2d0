"""An ext4 image as alice's home on one host, which can lose what has not been synced."""

import fcntl
import os
import struct

import pytest

from tests.support.hosts.network import Host

SHUT_DOWN_EXT4, KEEP_JOURNAL = 0x8004587D, 1
HOME, IMAGE = "/mnt/alice", "/var/lib/home.img"
ATTACH = f"""
    [ -e /dev/loop-control ] || mknod /dev/loop-control c 10 237
    loop=$(losetup --find | cut -d' ' -f1); [ -e $loop ] || mknod $loop b 7 ${{loop#/dev/loop}}
    mount -o loop {IMAGE} {HOME}; chown alice {HOME}; sync -f {HOME}
"""
"""The commands that mount the image again after a boot."""


def create(host: Host) -> None:
    """Mount a new image, or skip the test."""
    if (mounted := host.run(f"rm -f {IMAGE}; truncate -s 256M {IMAGE}; mkfs.ext4 -q {IMAGE}; {ATTACH}")).exit:
        pytest.skip(f"needs ext4 on a loop device: {mounted.stderr}")


def fail(host: Host) -> None:
    """Drop the data that is not on the disk, and fail every later write and sync."""
    fd = os.open(host.path(HOME), os.O_RDONLY)
    try:
        fcntl.ioctl(fd, SHUT_DOWN_EXT4, struct.pack("I", KEEP_JOURNAL))
    finally:
        os.close(fd)
