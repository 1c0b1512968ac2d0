"""Forwarding of task input and output between the tasks' pipes and srun.

All streams share one connection, which the stepd opens (see `io_connection`). Buffers are bounded in both directions: a
task blocks if srun does not read, and srun blocks if a task does not. If srun is gone, further output is discarded.
Each sattach gets the same output on its own connection but never slows the tasks.
"""

import os
import select
import sys
from collections import deque
from collections.abc import Callable
from functools import partial

from flurm.node.event_loop import EventLoop
from flurm.node.stepd.io_connection import INPUT_BUFFER_BYTES, IoConnection
from protocol.io_packets import ALL_TASKS, HEADER, PacketType, pack_lines

MAX_UNSENT_BYTES = 1 << 18
READ_BYTES = 1 << 16
REPLAY_BYTES = 1 << 17
"""The amount of recent output that is replayed to a new sattach."""
MAX_ATTACHED = 8
MAX_SATTACH_LAG_BYTES = 1 << 23
"""An sattach that falls this far behind is disconnected."""


class IoForwarder:
    """The forwarder between the tasks' standard streams and srun and any sattach clients."""

    def __init__(
        self, loop: EventLoop, on_srun_lost: Callable[[], None], uid: int, *, whole_lines: bool = True
    ) -> None:
        """Set up the forwarding of a step's standard streams, with no tasks and srun not yet connected.

        `on_srun_lost` is called once if srun's connection closes. The tasks' pipes will belong to `uid`. With
        `whole_lines`, output is line-buffered.
        """
        self._uid = uid
        self.srun = IoConnection(loop, self._queue_input, self._update_flow_control)
        self._attached: list[IoConnection] = []
        self._loop = loop
        self._on_srun_lost: Callable[[], None] | None = on_srun_lost
        self._whole_lines = whole_lines
        self._recent: deque[bytes] = deque()
        self._recent_bytes = 0
        self._eof_packets = bytearray()
        self._outputs: dict[int, _Output] = {}
        self._inputs: dict[int, _Input] = {}
        self._full: set[int] = set()
        """The input descriptors whose buffers are full."""
        self._has_buffer_space = True
        self._input_enabled = False

    @property
    def is_done(self) -> bool:
        """Whether all task output has been delivered to srun or discarded."""
        return not self._outputs and not self.srun.has_pending_output

    @property
    def has_sattach_backlog(self) -> bool:
        """Whether output is still waiting to be sent to any sattach."""
        return any(connection.has_pending_output for connection in self._attached)

    def attach(self, address: tuple[str, int], init_message: bytes, pin: str = "") -> None:
        """Connect to an sattach and replay recent output, dropping the oldest sattach if there are too many."""
        if len(self._attached) == MAX_ATTACHED:
            self._attached.pop(0).close()
        self._attached.append(IoConnection(self._loop, self._queue_input, self._update_flow_control))
        self._attached[-1].connect(address, b"".join((init_message, *self._recent, self._eof_packets)), pin)

    def open_output_pipe(self, kind: PacketType, gtaskid: int, ltaskid: int) -> int:
        """Create an output pipe and return the task's end, which the caller closes after the fork."""
        reader, writer = self._create_pipe()
        self.add_output(reader, kind, gtaskid, ltaskid)
        return writer

    def add_output(self, fd: int, kind: PacketType, gtaskid: int, ltaskid: int) -> None:
        """Forward everything read from `fd` to srun as a task's output."""
        os.set_blocking(fd, False)
        self._outputs[fd] = _Output(kind, gtaskid, ltaskid)
        self._loop.watch(fd, select.POLLIN if self._has_buffer_space else 0, partial(self._read_output, fd))

    def open_input_pipe(self, gtaskid: int) -> int:
        """Create the pipe that carries srun's input to a task's stdin, and return the task's end."""
        reader, writer = self._create_pipe()
        self.add_input(writer, gtaskid)
        return reader

    def add_input(self, fd: int, gtaskid: int) -> None:
        """Forward srun's input for a task to `fd`."""
        os.set_blocking(fd, False)
        self._inputs[fd] = _Input(gtaskid)

    def enable_input(self) -> None:
        """Start reading input from srun. All tasks must have pipes by now, as broadcast input arrives only once."""
        self._input_enabled = True
        self._update_flow_control()

    def send_stderr_line(self, text: str, gtaskid: int, ltaskid: int) -> None:
        """Send srun a line on a task's stderr stream immediately, since the stream may be about to end."""
        data = bytearray(text.encode(errors="replace") + b"\n")
        self._broadcast(pack_lines(PacketType.STDERR, gtaskid, ltaskid, data, flush=True))

    def abort(self) -> None:
        """Close the tasks' output pipes and the connections to srun and sattach, discarding unsent data."""
        for fd in list(self._outputs):
            self._close(fd, self._outputs)
        for connection in (self.srun, *self._attached):
            connection.close()

    def close(self) -> None:
        """Close the tasks' input and output pipes and the connections to srun and sattach."""
        self.abort()
        for fd in list(self._inputs):
            self._close(fd, self._inputs)

    def _broadcast(self, packets: bytes) -> None:
        """Send output packets to srun and every sattach, disconnecting an sattach that lags too far."""
        self.srun.send(packets)
        for connection in self._attached:
            connection.send(packets)
            if len(connection.unsent) > MAX_SATTACH_LAG_BYTES:
                connection.close()
        self._update_flow_control()

    def _save_for_replay(self, packets: bytes) -> None:
        """Keep output packets for a later sattach, dropping the oldest beyond `REPLAY_BYTES`."""
        self._recent.append(packets)
        self._recent_bytes += len(packets)
        while self._recent_bytes > REPLAY_BYTES:
            self._recent_bytes -= len(self._recent.popleft())

    def _update_flow_control(self) -> None:
        """Handle closed connections, and pause or resume reading according to the free buffer space."""
        if self.srun.is_closed and self._on_srun_lost is not None:
            on_srun_lost, self._on_srun_lost = self._on_srun_lost, None
            for fd in list(self._inputs):
                self._close(fd, self._inputs)
            on_srun_lost()
        has_room = len(self.srun.unsent) < MAX_UNSENT_BYTES
        if has_room != self._has_buffer_space:
            self._has_buffer_space = has_room
            for fd in self._outputs:
                self._loop.watch(fd, select.POLLIN if has_room else 0, partial(self._read_output, fd))
        self._attached = [connection for connection in self._attached if not connection.is_closed]
        for connection in (self.srun, *self._attached):
            connection.update_poll_events(reads=self._input_enabled and not self._full)

    def _queue_input(self, gtaskid: int, payload: bytes) -> None:
        """Buffer input for one task or ALL_TASKS. An empty payload means EOF."""
        for fd, stdin in list(self._inputs.items()):
            if gtaskid in (ALL_TASKS, stdin.gtaskid) and not stdin.eof:
                stdin.buffer += payload
                stdin.eof = not payload
                self._schedule_input(fd, stdin)

    def _schedule_input(self, fd: int, stdin: _Input) -> None:
        """Poll a task's input pipe while data is buffered, and close it after the last data."""
        if len(stdin.buffer) < INPUT_BUFFER_BYTES:
            self._full.discard(fd)
        else:
            self._full.add(fd)
        if stdin.eof and not stdin.buffer:
            self._close(fd, self._inputs)
        else:
            self._loop.watch(fd, select.POLLOUT if stdin.buffer else 0, partial(self._write_input, fd))

    def _create_pipe(self) -> tuple[int, int]:
        """Create a pipe owned by the user, so that tasks can open /dev/stdin, /dev/stdout and /dev/stderr."""
        reader, writer = os.pipe()
        if os.getuid() == 0 and sys.platform == "linux":
            os.fchown(reader, self._uid, -1)
        return reader, writer

    def _read_output(self, fd: int, events: int) -> None:
        """Forward a task's available output on `fd` to srun and sattach. At EOF, end the stream."""
        try:
            data = os.read(fd, READ_BYTES)
        except BlockingIOError:
            return
        except OSError:  # The other end of a pseudo-terminal was closed.
            data = b""
        output = self._outputs[fd]
        output.buffer += data
        if packets := pack_lines(*output.header, output.buffer, flush=not data or not self._whole_lines):
            self._save_for_replay(packets)
            self._broadcast(packets)
        if not data:
            self._close(fd, self._outputs)
            self._eof_packets += (end := HEADER.pack(*output.header, 0))
            self._broadcast(end)

    def _write_input(self, fd: int, events: int) -> None:
        """Write buffered input to a task's stdin without blocking, closing `fd` if the task closed it."""
        stdin = self._inputs[fd]
        try:
            del stdin.buffer[: os.write(fd, stdin.buffer)]
        except BlockingIOError:
            return
        except OSError:  # The task closed its input.
            self._close(fd, self._inputs)
        else:
            self._schedule_input(fd, stdin)
        self._update_flow_control()

    def _close(self, fd: int, streams: dict[int, _Output] | dict[int, _Input]) -> None:
        """Stop polling a task's input or output descriptor, close it and remove it from `streams`."""
        self._loop.unwatch(fd)
        os.close(fd)
        del streams[fd]
        self._full.discard(fd)


class _Output:
    """One output stream of a task: its packet header fields and any incomplete line."""

    def __init__(self, kind: PacketType, gtaskid: int, ltaskid: int) -> None:
        """Start an empty buffer for the stdout or stderr of the task with these global and local IDs."""
        self.header = (int(kind), gtaskid, ltaskid)
        self.buffer = bytearray()


class _Input:
    """One task's input stream: the data not yet written to it, and whether EOF was received."""

    def __init__(self, gtaskid: int) -> None:
        """Start an empty stdin buffer for the task with this global ID."""
        self.gtaskid = gtaskid
        self.buffer = bytearray()
        self.eof = False
