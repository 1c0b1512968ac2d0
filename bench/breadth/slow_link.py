"""A proxy that puts a delay between the laptop and the gateways, and counts round trips and bytes.

While it runs, the controllers' addresses belong to the laptop's loopback interface, so the laptop needs no other
configuration. Every piece of data has a *depth*. What the laptop sends is one deeper than the deepest reply that it
has received, and a reply is as deep as the deepest request before it on its connection. A TCP handshake counts as a
round trip. The greatest depth is thus the longest chain of round trips that depend on each other. It is
an upper bound if a command has several requests in flight.
"""

import contextlib
import os
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tests.support.hosts.network import Host

ROUND_TRIP_S = 0.02
READ_BYTES, MAX_READS_IN_FLIGHT = 1 << 18, 64


@dataclass
class Traffic:
    """The totals of a link."""

    round_trips: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0

    def since(self, earlier: Traffic) -> Traffic:
        """Return what has been added to earlier totals."""
        return Traffic(*(now - before for now, before in zip(vars(self).values(), vars(earlier).values(), strict=True)))


class _Connection:
    """Forwards one connection in both directions."""

    def __init__(self, traffic: Traffic, laptop: socket.socket, server: socket.socket) -> None:
        self._traffic = traffic
        self._handshake_depth = self._request_depth = traffic.round_trips + 1
        self._established_s = time.monotonic() + ROUND_TRIP_S
        for source, sink in ((laptop, server), (server, laptop)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            in_flight: queue.Queue[tuple[float, bytes, int]] = queue.Queue(MAX_READS_IN_FLIGHT)
            _start_thread(self._receive, source, in_flight, source is laptop)
            _start_thread(self._deliver, sink, in_flight, source is laptop)

    def _receive(
        self, source: socket.socket, in_flight: queue.Queue[tuple[float, bytes, int]], is_request: bool
    ) -> None:
        data = b"-"
        while data:
            try:
                data = source.recv(READ_BYTES)
            except OSError:
                data = b""
            if is_request:
                self._traffic.sent_bytes += len(data)
                depth = max(self._traffic.round_trips, self._handshake_depth) + 1
            else:
                self._traffic.received_bytes += len(data)
                depth = self._request_depth
            in_flight.put((max(time.monotonic(), self._established_s) + ROUND_TRIP_S / 2, data, depth))

    def _deliver(self, sink: socket.socket, in_flight: queue.Queue[tuple[float, bytes, int]], is_request: bool) -> None:
        data = b"-"
        while data:
            due_s, data, depth = in_flight.get()
            time.sleep(max(0, due_s - time.monotonic()))
            if is_request:
                self._request_depth = max(self._request_depth, depth)
            elif data:
                self._traffic.round_trips = max(self._traffic.round_trips, depth)
            with contextlib.suppress(OSError):  # The receiver has gone. Its sender finds out from the other direction.
                sink.sendall(data) if data else sink.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def delay_link(laptop: Host, server: Host, port: int) -> Iterator[Traffic]:
    """Delay the laptop's new connections to a port of `server`, and yield their totals, which keep growing."""
    traffic, address = Traffic(), (server.address, port)

    def accept(listener: socket.socket) -> None:
        _enter_network(server)
        with contextlib.suppress(OSError):  # The listener has been shut down.
            while True:
                _Connection(traffic, listener.accept()[0], socket.create_connection(address))

    laptop.check(f"ip address add {server.address}/32 dev lo")
    try:
        with ThreadPoolExecutor(1, initializer=_enter_network, initargs=(laptop,)) as on_laptop:
            listener = on_laptop.submit(socket.create_server, address).result()
        with listener:
            _start_thread(accept, listener)
            yield traffic
            listener.shutdown(socket.SHUT_RDWR)
    finally:
        laptop.check(f"ip address delete {server.address}/32 dev lo")


def _enter_network(host: Host) -> None:
    """Move the calling thread to a host's network namespace."""
    with Path(host.path("/proc/1/ns/net")).open() as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


def _start_thread(target: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, daemon=True).start()
