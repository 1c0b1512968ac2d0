"""Programs that use a GPU through the driver alone.

cuda.py list                        print the UUID of each visible GPU
cuda.py hold MIB [--after FILE] [--until FILE] [--lend SOCKET]
"""

import argparse
import contextlib
import ctypes
import os
import socket
import sys
import time
import uuid
from pathlib import Path

cuda = ctypes.CDLL("libcuda.so.1")


def call(name, *arguments):
    if status := getattr(cuda, name)(*arguments):
        sys.exit(f"{name} failed with status {status}")


def list_gpus():
    count = ctypes.c_int()
    if not cuda.cuInit(0):
        call("cuDeviceGetCount", ctypes.byref(count))
    for device in range(count.value):
        call("cuDeviceGetUuid_v2", buffer := ctypes.create_string_buffer(16), device)
        print(f"GPU-{uuid.UUID(bytes=buffer.raw)}")


def wait_for(path):
    while not path.exists():
        time.sleep(0.05)


def lend_devices(address):
    """Send the open device files to another process. The driver keeps the memory until that closes them."""
    fds = []
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            fds += [int(link.name)] if "nvidia" in str(link.readlink()) else []
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b"x"], fds)


def hold(options):
    context, pointer = ctypes.c_void_p(), ctypes.c_uint64()
    call("cuInit", 0)
    call("cuDevicePrimaryCtxRetain", ctypes.byref(context), 0)
    call("cuCtxSetCurrent", context)
    print("started", flush=True)
    if options.after:
        wait_for(options.after)
    call("cuMemAlloc_v2", ctypes.byref(pointer), ctypes.c_size_t(options.mib << 20))
    if options.lend:
        lend_devices(options.lend)
    print(f"holding in process {os.getpid()}", flush=True)
    if options.until:
        wait_for(options.until)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("action", choices=["list", "hold"])
    parser.add_argument("mib", type=int, nargs="?")
    parser.add_argument("--after", type=Path, help="allocate only when this file exists")
    parser.add_argument("--until", type=Path, help="exit only when this file exists")
    parser.add_argument("--lend", help="send the device files to this socket")
    if (parsed := parser.parse_args()).action == "list":
        list_gpus()
    else:
        hold(parsed)
