"""A record of the packets on the interfaces of a test's own hosts."""

import contextlib
import os
import struct
from collections.abc import Iterator

from tests.support.hosts.network import TIMEOUT_S, Host
from tests.support.hosts.sessions import in_background
from tests.support.waiting import wait_until

_RECORD = """
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
tap.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)  # SO_RCVBUFFORCE
tap.bind(("eth0", 0))
with open(sys.argv[1], "wb", buffering=0) as file:
    print("ready", flush=True)
    while packet := tap.recv(1 << 17):
        file.write(len(packet).to_bytes(4, "big") + packet)
"""
_MARK = "import socket; socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b'{}', ('10.0.0.254', 9))"
_TLS_RECORD_STARTS = tuple(bytes([kind, 3]) for kind in (20, 21, 22, 23))


class Capture:
    """The frames that some hosts have sent and received."""

    def __init__(self) -> None:
        self.data = b""

    def first_payloads(self) -> dict[tuple[str, str], bytes]:
        """Return the first data of each TCP connection that was opened, by source and destination."""
        opened, first, offset = set(), {}, 0
        while offset < len(self.data):
            size = int.from_bytes(self.data[offset : offset + 4])
            frame, offset = self.data[offset + 4 : offset + 4 + size], offset + 4 + size
            if frame[12:14] != b"\x08\x00" or frame[23] != 6:
                continue
            tcp = frame[14 + 4 * (frame[14] & 15) : 14 + int.from_bytes(frame[16:18])]
            ports = struct.unpack_from(">HH", tcp)
            ends = f"host {frame[29]} port {ports[0]}", f"host {frame[33]} port {ports[1]}"
            if tcp[13] & 2:
                opened.add(ends)
            elif ends in opened and (payload := tcp[4 * (tcp[12] >> 4) :]):
                first.setdefault(ends, payload)
        return first

    def plain_connections(self) -> dict[tuple[str, str], bytes]:
        """Return the start of each direction of a new connection that does not begin with a TLS record."""
        payloads = self.first_payloads().items()
        return {ends: data[:24] for ends, data in payloads if not data.startswith(_TLS_RECORD_STARTS)}


@contextlib.contextmanager
def capturing(*hosts: Host) -> Iterator[Capture]:
    """Record the hosts' traffic during the block. The result is filled when the block ends."""
    capture, mark = Capture(), os.urandom(8).hex()
    with contextlib.ExitStack() as stack:
        for host in hosts:
            host.path("/run/record.py").write_text(_RECORD)
            stack.enter_context(in_background(host, "root", "exec python /run/record.py /run/frames")).wait_for("ready")
        yield capture
        for host in hosts:
            host.check(f'python -c "{_MARK.format(mark)}"')  # All earlier frames are written before this one.
            wait_until(lambda host=host: mark.encode() in host.path("/run/frames").read_bytes(), TIMEOUT_S)
    for host in hosts:
        data = host.path("/run/frames").read_bytes()
        capture.data += data[: data.index(mark.encode()) + len(mark)]
