"""The client side of a step's standard I/O, with one thread per node connection and one for input.

Each thread writes before it reads more, so a slow reader blocks the tasks and nothing accumulates here.
"""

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

from flurm.client import caller
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.ports import listen
from flurm.config.records import Config
from flurm.util.keepalive import enable_keepalive
from flurm.util.output_errors import write_all
from flurm.util.threads import background_thread
from protocol.stdio import ALL_TASKS, OutputReceived, PacketType, SrunStreams

_WRITE_LOCK = threading.Lock()
"""The components of a step may write to the same pipe."""


class Endpoint(NamedTuple):
    """A local file descriptor for a step's stdin, stdout or stderr, for one task or by default all."""

    fd: int
    task: int = ALL_TASKS


class OutputWriteFailed(NamedTuple):
    """An event for srun's or sattach's main loop: writing task output locally failed.

    Further output on that stream is discarded.
    """

    reason: str


class ConnectionLost(NamedTuple):
    """An event for srun's or sattach's main loop: a node's I/O connection failed with output missing.

    `node` is the node's index in the step.
    """

    streams: StdioServer
    node: int

    def format_message(self, names: Sequence[str]) -> str:
        """Return the error message for the user. `names` lists the step's nodes."""
        return f"the connection to node {names[self.node]} was lost; output from its tasks is missing"


class StdioServer:
    """A server on `port` for the stdin, stdout and stderr connections of a step's nodes.

    It reports EOFs to the command's event queue. `tasks` lists each node's task IDs. Output labels are numbered from
    `first_task`.
    """

    def __init__(
        self,
        config: Config,
        inbox: Inbox,
        key: bytes | str,
        tasks: Sequence[Sequence[int]],
        out: Endpoint,
        err: Endpoint,
        *,
        labels: bool,
        first_task: int = 0,
    ) -> None:
        """Start listening for a step's I/O connections, whose output is written to `out` and `err`.

        Nodes must present `key`. `tasks` lists each node's task IDs. With `labels`, each line starts with its task's ID
        plus `first_task`. EOFs and errors are posted to `inbox`.
        """
        self.drained: set[int] = set()
        """Indexes of the nodes that will send no more output."""
        self._inbox, self._key, self._first_task = inbox, key, first_task
        self._tasks = {node: tuple(ids) for node, ids in enumerate(tasks)}
        self._endpoints = {PacketType.STDOUT: out, PacketType.STDERR: err}
        self._label_width = len(str(sum(map(len, tasks)) - 1)) if labels else 0
        self._connections: dict[int, tuple[socket.socket, SrunStreams]] = {}
        self._failed: set[int] = set()
        """Nodes whose connection raised an error. Only one thread sees the error, either the reader or a sender."""
        self._unfinished: set[int] = set()
        self._keepalive_enabled = False
        self._condition = threading.Condition()
        self.port = listen(config, self._serve_node, long_lived=len(tasks))

    def make_input_sender(self, task: int, nodes: set[int]) -> Callable[[bytes], None]:
        """Wait for the target nodes to connect, and return a function that sends stdin to `task` on them.

        `task` may be ALL_TASKS. Sending empty data signals EOF.
        """
        targets = {node for node in nodes if task in (ALL_TASKS, *self._tasks[node])}
        with self._condition:
            self._condition.wait_for(lambda: targets <= self._connections.keys())

        def send(data: bytes) -> None:
            """Send stdin data to the target nodes, or EOF if it is empty. Socket errors are not raised."""
            for node in targets:
                connection, streams = self._connections[node]
                try:
                    connection.sendall(streams.send_input(data, task) if data else streams.end_input(task))
                except ConnectionResetError, TimeoutError:
                    self._mark_node(node, self._failed)
                except OSError:
                    pass

        return send

    def enable_keepalive(self) -> None:
        """Enable TCP keepalive after the tasks have exited, to detect silently lost connections.

        Enabling it earlier would let a network outage of a few minutes break a quiet step's streams.
        """
        with self._condition:
            if not self._keepalive_enabled:
                self._keepalive_enabled = True
                for connection, _ in self._connections.values():
                    with contextlib.suppress(OSError):
                        enable_keepalive(connection)

    def _serve_node(self, connection: socket.socket) -> None:
        """Copy a node's task output to the local streams until its connection closes or fails."""
        streams = SrunStreams(self._key, self._tasks)
        try:
            while data := connection.recv(1 << 18):
                streams.receive_data(data)
                outputs = [event for event in iter(streams.next_event, None) if isinstance(event, OutputReceived)]
                if streams.init is not None:
                    self._register_connection(streams.init.nodeid, connection, streams)
                    self._write_output(outputs)
                    if not streams.open_stream_count:
                        self._mark_drained(streams.init.nodeid)
        except ConnectionResetError, TimeoutError:
            if streams.init is not None:
                self._mark_node(streams.init.nodeid, self._failed)
        finally:
            if streams.init is not None:
                if streams.open_stream_count:
                    self._mark_node(streams.init.nodeid, self._unfinished)
                self._mark_drained(streams.init.nodeid)

    def _register_connection(self, node: int, connection: socket.socket, streams: SrunStreams) -> None:
        """Record a node's first I/O connection, clear its timeout and wake waiting stdin senders."""
        if node not in self._connections:
            connection.settimeout(None)
            with self._condition:
                self._connections[node] = connection, streams
                self._condition.notify_all()

    def _mark_node(self, node: int, marked: set[int]) -> None:
        """Add a node to `marked`: the set with a connection error, or the set that left streams open.

        Once the node is in both, a `ConnectionLost` event is posted.
        """
        with self._condition:
            marked.add(node)
            if node in self._failed and node in self._unfinished:
                self._unfinished.remove(node)
                self._inbox.put(ConnectionLost(self, node))

    def _mark_drained(self, node: int) -> None:
        """Record that a node will send no more task output, and wake the command's main loop."""
        self.drained.add(node)
        self._inbox.put("drained")

    def _write_output(self, outputs: list[OutputReceived]) -> None:
        """Write the selected tasks' output to the local stdout and stderr destinations.

        After a write error, that stream is discarded and SIGPIPE or `OutputWriteFailed` is posted as an event.
        """
        with _WRITE_LOCK:
            for stream, chunks in groupby(outputs, lambda chunk: chunk.stream):
                if (endpoint := self._endpoints.get(stream)) is None:
                    continue
                try:
                    write_all(
                        endpoint.fd,
                        b"".join(
                            self._add_labels(chunk) for chunk in chunks if endpoint.task in (ALL_TASKS, chunk.gtaskid)
                        ),
                    )
                except OSError as error:
                    del self._endpoints[stream]
                    self._inbox.put(
                        signal.SIGPIPE if isinstance(error, BrokenPipeError) else OutputWriteFailed(str(error.strerror))
                    )

    def _add_labels(self, chunk: OutputReceived) -> bytes:
        """Return a chunk of task output, with the task ID before each line if --label is set."""
        if not self._label_width:
            return chunk.data
        lines = chunk.data.removesuffix(b"\n").split(b"\n")
        return b"".join(b"%*d: %s\n" % (self._label_width, self._first_task + chunk.gtaskid, line) for line in lines)


def start_stdin_forwarding(routes: Sequence[tuple[Endpoint, StdioServer, set[int]]]) -> None:
    """Start one thread per input file that copies it to every (endpoint, server, nodes) route using it."""
    for fd in {source.fd for source, _, _ in routes}:
        background_thread("forwards standard input to tasks", partial(_forward_stdin, fd, routes)).start()


def _forward_stdin(fd: int, routes: Sequence[tuple[Endpoint, StdioServer, set[int]]]) -> None:
    """Copy `fd` to the stdin of the tasks whose (endpoint, server, nodes) route reads it, until EOF."""
    senders = [streams.make_input_sender(source.task, nodes) for source, streams, nodes in routes if source.fd == fd]
    if fd == 0:
        caller.begin_input()
    while True:
        data = b""
        with contextlib.suppress(OSError):
            select.select([fd], [], [])
            data = os.read(fd, 1 << 16)
        for send in senders:
            send(data)
        if not data:
            return
