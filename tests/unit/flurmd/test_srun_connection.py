"""Tests of the I/O connection between a stepd and its srun."""

import contextlib
import socket

from flurm.node.event_loop import EventLoop
from flurm.node.stepd.io_connection import IoConnection
from protocol.io_packets import HEADER, PacketType


def test_connection_test_packet_is_echoed():
    """srun sends one when a registration omits its step, and aborts the step if there is no reply."""
    loop, packet = EventLoop(), HEADER.pack(PacketType.CONNECTION_TEST, 0, 0, 0)
    link = IoConnection(loop, lambda *_: None, lambda: link.update_poll_events(reads=True))
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
        link.connect(listener.getsockname(), b"")
        stack.callback(link.close)
        srun = stack.enter_context(listener.accept()[0])
        srun.settimeout(0.5)
        srun.sendall(packet)
        for _ in range(3):  # One iteration each to connect, read and write.
            loop.run_once(200)
        assert srun.recv(100) == packet
