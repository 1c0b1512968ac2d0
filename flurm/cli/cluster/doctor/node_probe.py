"""The program that the GPU and two-node jobs of `flurm doctor --cluster` run on a node.

Its source is passed as an argument, so it needs no shared file system. It may run under any Python from 3.8 on, and
imports only the standard library. It prints its answers as one line of JSON for each task.
"""

from __future__ import annotations  # A node may run this with an older Python.

import contextlib
import ctypes
import json
import os
import re
import signal
import socket
import sys
import threading
import time
from pathlib import Path
from typing import Any

CUDA_TIMEOUT_S, CONNECT_TIMEOUT_S = 30, 15


def describe_gpus() -> dict[str, Any]:
    """Return the GPUs that this task was given, those that the host has, and those that the CUDA driver shows."""
    host = []
    for path in sorted(Path("/proc/driver/nvidia/gpus").glob("*/information")):
        with contextlib.suppress(OSError):
            if minor := re.search(r"Device Minor:\s*(\d+)", path.read_text(errors="replace")):
                host.append((path.parent.name, int(minor[1])))
    answer: dict[str, Any] = {
        "indexes": [int(index) for index in re.findall(r"\d+", os.environ.get("SLURM_STEP_GPUS", ""))],
        "visible": os.environ.get("CUDA_VISIBLE_DEVICES"),
        "host": host,
        "is_nvidia": bool(host) or Path("/dev/dxg").exists(),
    }
    try:
        cuda = ctypes.CDLL("libcuda.so.1")
    except OSError:
        return answer
    signal.alarm(CUDA_TIMEOUT_S)
    try:
        return {**answer, "devices": _list_cuda_devices(cuda)}
    except RuntimeError as error:
        return {**answer, "error": str(error)}


def _list_cuda_devices(cuda: ctypes.CDLL) -> list[tuple[str, str]]:
    """Return the PCI address and the UUID of each device. Either is empty if the driver does not know it."""

    def call(name: str, *arguments: object) -> None:
        if status := getattr(cuda, name)(*arguments):
            text = ctypes.c_char_p()
            if hasattr(cuda, "cuGetErrorName"):
                cuda.cuGetErrorName(status, ctypes.byref(text))
            raise RuntimeError(f"{name} failed with {text.value.decode() if text.value else f'error {status}'}")

    count, device, devices = ctypes.c_int(), ctypes.c_int(), []
    call("cuInit", 0)
    call("cuDeviceGetCount", ctypes.byref(count))
    for ordinal in range(count.value):
        call("cuDeviceGet", ctypes.byref(device), ordinal)
        address, uuid = ctypes.create_string_buffer(32), ctypes.create_string_buffer(16)
        with contextlib.suppress(AttributeError, RuntimeError):
            call("cuDeviceGetPCIBusId", address, len(address), device)
        with contextlib.suppress(AttributeError, RuntimeError):  # Only the second version tells MIG instances apart.
            call("cuDeviceGetUuid_v2" if hasattr(cuda, "cuDeviceGetUuid_v2") else "cuDeviceGetUuid", uuid, device)
        devices.append((address.value.decode().lower()[-12:], uuid.raw.hex() if any(uuid.raw) else ""))
    return devices


def meet_peer(token: str, first_port: int, nodes: list[str]) -> dict[str, Any]:
    """Listen on a port, and connect to the task on the other node by that node's name."""
    node = os.environ["SLURMD_NODENAME"]
    rank, deadline_s = nodes.index(node), time.monotonic() + CONNECT_TIMEOUT_S
    peer, peer_port = nodes[1 - rank], first_port + 1 - rank
    answer = {"node": node, "own_address": _resolve(node), "peer_address": _resolve(peer)}
    try:
        dual = socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if dual else socket.AF_INET
        listener = socket.create_server(("", first_port + rank), family=family, dualstack_ipv6=dual)
    except OSError as error:
        return {**answer, "error": f"cannot listen on port {first_port + rank}: {error.strerror}"}
    server = threading.Thread(target=_serve, args=(listener, token.encode()), daemon=True)
    server.start()
    if not answer["peer_address"]:
        answer["error"] = f"cannot resolve the name {peer}"
    elif problem := _connect(peer, peer_port, token.encode(), deadline_s):
        answer["error"] = f"cannot connect to {peer} ({answer['peer_address']}) on port {peer_port}: {problem}"
    server.join(max(0, deadline_s - time.monotonic()))
    return answer


def _resolve(name: str) -> str:
    try:
        return str(socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError, UnicodeError:
        return ""


def _serve(listener: socket.socket, token: bytes) -> None:
    """Answer the first client that knows the token."""
    while True:
        with contextlib.suppress(OSError), listener.accept()[0] as client:
            client.settimeout(2)
            if client.recv(len(token), socket.MSG_WAITALL) == token:
                client.sendall(token[::-1])
                return


def _connect(name: str, port: int, token: bytes, deadline_s: float) -> str:
    """Try to reach the other task until the deadline, because it may start later. Return the last problem, or ""."""
    while True:
        try:
            with socket.create_connection((name, port), 5) as server:
                server.sendall(token)
                if server.recv(len(token), socket.MSG_WAITALL) == token[::-1]:
                    return ""
            problem = "another program answers there"
        except OSError as error:
            problem = error.strerror or str(error)
        if time.monotonic() >= deadline_s:
            return problem
        time.sleep(0.2)


if __name__ == "__main__":
    result = describe_gpus() if sys.argv[1] == "gpus" else meet_peer(sys.argv[2], int(sys.argv[3]), sys.argv[4:])
    os.write(1, f"\nflurm-doctor-probe {json.dumps(result)}\n".encode())
