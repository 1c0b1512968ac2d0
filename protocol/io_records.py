"""A step I/O packet as a wire record, for diagnostic tools. Live traffic uses `protocol.stdio`."""

from protocol.schema import Field, Record, rest, u16, u32
from protocol.stdio import PacketType

IO_HEADER_SIZE = 10


class IoPacket(Record):
    """A chunk of a task's stdio. `gtaskid` is the task's index in the step and `ltaskid` on its node."""

    type: int = 0
    gtaskid: int = 0
    ltaskid: int = 0
    length: int = 0
    data: bytes = b""

    WIRE = (
        Field("type", u16, means=PacketType),
        Field("gtaskid", u16),
        Field("ltaskid", u16),
        Field("length", u32, unit="bytes"),
        Field("data", rest),
    )


def packet_name(packet_type: int) -> str:
    """Return the name of an I/O packet type in traffic recordings, such as IO_STDOUT."""
    return f"IO_{PacketType(packet_type).name.replace('ALL_', 'ALL')}"
