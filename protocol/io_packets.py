"""The packet format of srun's I/O connections (see `protocol.stdio`).

It is a module of its own, because step daemons import it and must stay small.
"""

from enum import IntEnum
from struct import Struct

HEADER = Struct(">HHHI")
"""Packet type, global task id, local task id and payload length."""
MAX_PAYLOAD = 1024
"""Maximum payload of one packet, in bytes."""
ALL_TASKS = 0xFFFF


class PacketType(IntEnum):
    """The stream that an I/O packet belongs to."""

    STDIN = 0
    STDOUT = 1
    STDERR = 2
    ALL_STDIN = 3
    CONNECTION_TEST = 4


def pack_lines(packet_type: int, gtaskid: int, ltaskid: int, data: bytearray, *, flush: bool) -> bytes:
    """Remove the complete lines from `data` and return them encoded as I/O packets.

    With `flush`, a trailing partial line is included. Packets end at a line boundary where possible, because srun
    labels each packet. A line longer than a packet is split.
    """
    packets, start = bytearray(), 0
    while start < len(data):
        end = min(start + MAX_PAYLOAD, len(data))
        if newline := data.rfind(b"\n", start, end) + 1:
            end = newline
        elif end - start < MAX_PAYLOAD and not flush:
            break
        packets += HEADER.pack(packet_type, gtaskid, ltaskid, end - start)
        packets += data[start:end]
        start = end
    del data[:start]
    return bytes(packets)
