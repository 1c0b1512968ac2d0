"""This end of a step's input and output: a thread for each node's connection, and one for the input.

Each writes before it reads on, so a slow reader has the tasks wait, and nothing piles up here.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from typing import NamedTuple

from flurm.client.steps.inbox import Inbox
from flurm.client.steps.ports import listen
from flurm.config import Config
from flurm.keepalive import keep_alive
from flurm.streams import write_all
from flurm.threads import helper
from protocol.stdio import ALL_TASKS, Output, PacketType, SrunStreams

__all__ = ["Broken", "End", "Streams", "Unwritable", "feed"]

_WRITING = threading.Lock()
"""The parts of a step may write to one pipe."""


class End(NamedTuple):
    """An open file here, and the one task that it is for."""

    handle: int
    task: int = ALL_TASKS


class Unwritable(NamedTuple):
    """For the inbox: output is lost from now on."""

    reason: str


class Broken(NamedTuple):
    """For the inbox: the connection of a node, by its place, was reset or is dead, and had not brought all output."""

    streams: Streams
    node: int

    def in_words(self, names: Sequence[str]) -> str:
        """What the user is told; `names` are those of the step's nodes."""
        return f"the connection to node {names[self.node]} was lost; output from its tasks is missing"


class Streams:
    """Takes the connections of a step's nodes at `port`; `tasks` are those of each. The inbox hears of their ends.
    Labels count from `first_task`."""

    def __init__(
        self,
        config: Config,
        inbox: Inbox,
        key: bytes | str,
        tasks: Sequence[Sequence[int]],
        out: End,
        err: End,
        *,
        labels: bool,
        first_task: int = 0,
    ) -> None:
        self.drained: set[int] = set()
        """Nodes, by their place, of which nothing more comes."""
        self._inbox, self._key, self._first_task = inbox, key, first_task
        self._tasks = {node: tuple(ids) for node, ids in enumerate(tasks)}
        self._ends = {PacketType.STDOUT: out, PacketType.STDERR: err}
        self._width = len(str(sum(map(len, tasks)) - 1)) if labels else 0
        self._nodes: dict[int, tuple[socket.socket, SrunStreams]] = {}
        self._failed: set[int] = set()
        """Nodes whose connection has given an error. Only one thread gets it: the one that reads, or one that sends."""
        self._unfinished: set[int] = set()
        self._expects_end = False
        self._arrived = threading.Condition()
        self.port = listen(config, self._read, lasting=len(tasks))

    def input_of(self, task: int, nodes: set[int]) -> Callable[[bytes], None]:
        """What sends input, or with none its end, to a task or all on these nodes. Waits until all of them listen."""
        meant = {node for node in nodes if task in (ALL_TASKS, *self._tasks[node])}
        with self._arrived:
            self._arrived.wait_for(lambda: meant <= self._nodes.keys())

        def send(data: bytes) -> None:
            for node in meant:
                connection, streams = self._nodes[node]
                try:
                    connection.sendall(streams.send_input(data, task) if data else streams.end_input(task))
                except (ConnectionResetError, TimeoutError):
                    self._note(node, self._failed)
                except OSError:
                    pass

        return send

    def expect_end(self) -> None:
        """The tasks have ended: find out where a node has lost its connection unknown to this end. Earlier, a network
        that is away for some minutes would cost a quiet step its streams."""
        with self._arrived:
            if not self._expects_end:
                self._expects_end = True
                for connection, _ in self._nodes.values():
                    with contextlib.suppress(OSError):
                        keep_alive(connection)

    def _read(self, connection: socket.socket) -> None:
        streams = SrunStreams(self._key, self._tasks)
        try:
            while data := connection.recv(1 << 18):
                streams.receive_data(data)
                said = [event for event in iter(streams.next_event, None) if isinstance(event, Output)]
                if streams.init is not None:
                    self._welcome(streams.init.nodeid, connection, streams)
                    self._show(said)
                    if not streams.streams_left:
                        self._drain(streams.init.nodeid)
        except (ConnectionResetError, TimeoutError):
            if streams.init is not None:
                self._note(streams.init.nodeid, self._failed)
        finally:
            if streams.init is not None:
                if streams.streams_left:
                    self._note(streams.init.nodeid, self._unfinished)
                self._drain(streams.init.nodeid)

    def _welcome(self, node: int, connection: socket.socket, streams: SrunStreams) -> None:
        if node not in self._nodes:
            connection.settimeout(None)
            with self._arrived:
                self._nodes[node] = connection, streams
                self._arrived.notify_all()

    def _note(self, node: int, among: set[int]) -> None:
        with self._arrived:
            among.add(node)
            if node in self._failed and node in self._unfinished:
                self._unfinished.remove(node)
                self._inbox.put(Broken(self, node))

    def _drain(self, node: int) -> None:
        self.drained.add(node)
        self._inbox.put("drained")

    def _show(self, said: list[Output]) -> None:
        with _WRITING:
            for stream, pieces in groupby(said, lambda each: each.stream):
                if (end := self._ends.get(stream)) is None:
                    continue
                try:
                    write_all(
                        end.handle,
                        b"".join(self._shown(each) for each in pieces if end.task in (ALL_TASKS, each.gtaskid)),
                    )
                except OSError as error:
                    del self._ends[stream]
                    self._inbox.put(
                        signal.SIGPIPE if isinstance(error, BrokenPipeError) else Unwritable(str(error.strerror))
                    )

    def _shown(self, piece: Output) -> bytes:
        if not self._width:
            return piece.data
        lines = piece.data.removesuffix(b"\n").split(b"\n")
        return b"".join(b"%*d: %s\n" % (self._width, self._first_task + piece.gtaskid, line) for line in lines)


def feed(takers: Sequence[tuple[End, Streams, set[int]]]) -> None:
    """Send what can be read at each end to its tasks on those nodes; all who share a file get all of it."""
    for handle in {source.handle for source, _, _ in takers}:
        helper("forwards standard input to tasks", partial(_feed, handle, takers)).start()


def _feed(handle: int, takers: Sequence[tuple[End, Streams, set[int]]]) -> None:
    sends = [streams.input_of(source.task, nodes) for source, streams, nodes in takers if source.handle == handle]
    while True:
        data = b""
        with contextlib.suppress(OSError):
            select.select([handle], [], [])
            data = os.read(handle, 1 << 16)
        for send in sends:
            send(data)
        if not data:
            return
