"""The input and output of a step's tasks here, between their pipes and the srun that has started them.

Everything goes over one connection, which this end opens (see `link`). Neither direction ever holds more than
so many bytes and what comes at once: a task whose output srun does not take waits when its pipe is full, and srun
waits for a task that does not read. Where srun is gone, the output of tasks that go on is thrown away.
An sattach has a connection of its own and is given the same, but nobody waits for it.

Standard library only.
"""

from __future__ import annotations

import os
import select
import sys
from collections import deque
from collections.abc import Callable
from functools import partial

from flurm.node.link import INPUT_HELD, Link
from flurm.node.loop import Loop
from protocol.io_packets import ALL_TASKS, HEADER, PacketType, pack_lines

__all__ = ["MOST_ATTACHED", "Streams"]

MOST_HELD = 1 << 18
AT_ONCE = 1 << 16
RECENT = 1 << 17
"""So much of what was written last is shown to whoever attaches."""
MOST_ATTACHED = 8
MOST_BEHIND = 1 << 23
"""An sattach that has so much more to read is sent away."""


class Streams:
    """The pipes of a user's tasks, and who reads and writes them. `lost` is called once srun is gone."""

    def __init__(self, loop: Loop, lost: Callable[[], None], uid: int, *, whole_lines: bool = True) -> None:
        self._uid = uid
        self.srun = Link(loop, self._take, self._watch)
        self._attached: list[Link] = []
        self._loop = loop
        self._lost: Callable[[], None] | None = lost
        self._whole_lines = whole_lines
        self._recent: deque[bytes] = deque()
        self._recent_bytes = 0
        self._ends = bytearray()
        self._outputs: dict[int, _Output] = {}
        self._inputs: dict[int, _Input] = {}
        self._full: set[int] = set()
        """Inputs that have enough to be read."""
        self._has_room = True
        self._takes_input = False

    @property
    def is_done(self) -> bool:
        """Whether srun has all that the tasks have written, or will never have it."""
        return not self._outputs and not self.srun.has_more

    @property
    def has_stragglers(self) -> bool:
        """Whether an sattach has more to read."""
        return any(link.has_more for link in self._attached)

    def attach(self, address: tuple[str, int], opening: bytes) -> None:
        """Connects to an sattach, in place of the oldest where there are too many."""
        if len(self._attached) == MOST_ATTACHED:
            self._attached.pop(0).lose()
        self._attached.append(Link(self._loop, self._take, self._watch))
        self._attached[-1].connect(address, b"".join((opening, *self._recent, self._ends)))

    def output(self, kind: PacketType, gtaskid: int, ltaskid: int) -> int:
        """A new pipe for what a task writes: its end of it, which this process closes once the task is there."""
        reader, writer = self._pipe()
        self.add_output(reader, kind, gtaskid, ltaskid)
        return writer

    def add_output(self, handle: int, kind: PacketType, gtaskid: int, ltaskid: int) -> None:
        """Sends srun what there is to read from a file of our own."""
        os.set_blocking(handle, False)
        self._outputs[handle] = _Output(kind, gtaskid, ltaskid)
        self._loop.watch(handle, select.POLLIN if self._has_room else 0, partial(self._read, handle))

    def input(self, gtaskid: int) -> int:
        """A new pipe for what a task reads: its end of it."""
        reader, writer = self._pipe()
        self.add_input(writer, gtaskid)
        return reader

    def add_input(self, handle: int, gtaskid: int) -> None:
        """Writes what srun has for a task to a file of our own."""
        os.set_blocking(handle, False)
        self._inputs[handle] = _Input(gtaskid)

    def take_input(self) -> None:
        """Begins to read what srun sends. Not before every task has its pipe: what is for all comes only once."""
        self._takes_input = True
        self._watch()

    def say(self, text: str, gtaskid: int, ltaskid: int) -> None:
        """Tells srun something in a task's error output; at once, as it may be about to end."""
        data = bytearray(text.encode(errors="replace") + b"\n")
        self._send(pack_lines(PacketType.STDERR, gtaskid, ltaskid, data, unfinished=True))

    def give_up(self) -> None:
        """Waits for nothing more: what has not been taken is lost."""
        for handle in list(self._outputs):
            self._close(handle, self._outputs)
        for link in (self.srun, *self._attached):
            link.lose()

    def close(self) -> None:
        """Closes all that is open."""
        self.give_up()
        for handle in list(self._inputs):
            self._close(handle, self._inputs)

    def _send(self, packets: bytes) -> None:
        self.srun.send(packets)
        for link in self._attached:
            link.send(packets)
            if len(link.unsent) > MOST_BEHIND:
                link.lose()
        self._watch()

    def _remember(self, packets: bytes) -> None:
        self._recent.append(packets)
        self._recent_bytes += len(packets)
        while self._recent_bytes > RECENT:
            self._recent_bytes -= len(self._recent.popleft())

    def _watch(self) -> None:
        """Has watched what may go on now, where that has changed: nothing is read for which there is no room."""
        if self.srun.is_lost and self._lost is not None:
            lost, self._lost = self._lost, None
            for handle in list(self._inputs):
                self._close(handle, self._inputs)
            lost()
        has_room = len(self.srun.unsent) < MOST_HELD
        if has_room != self._has_room:
            self._has_room = has_room
            for handle in self._outputs:
                self._loop.watch(handle, select.POLLIN if has_room else 0, partial(self._read, handle))
        self._attached = [link for link in self._attached if not link.is_lost]
        for link in (self.srun, *self._attached):
            link.watch(reads=self._takes_input and not self._full)

    def _take(self, gtaskid: int, payload: bytes) -> None:
        for handle, each in list(self._inputs.items()):
            if gtaskid in (ALL_TASKS, each.gtaskid) and not each.ended:
                each.held += payload
                each.ended = not payload
                self._offer(handle, each)

    def _offer(self, handle: int, each: _Input) -> None:
        """Has a task's input written where there is any, and closed behind the last of it."""
        if len(each.held) < INPUT_HELD:
            self._full.discard(handle)
        else:
            self._full.add(handle)
        if each.ended and not each.held:
            self._close(handle, self._inputs)
        else:
            self._loop.watch(handle, select.POLLOUT if each.held else 0, partial(self._write, handle))

    def _pipe(self) -> tuple[int, int]:
        """One of the user's, or his tasks could not open /dev/stdin, /dev/stdout and /dev/stderr."""
        reader, writer = os.pipe()
        if os.getuid() == 0 and sys.platform == "linux":
            os.fchown(reader, self._uid, -1)
        return reader, writer

    def _read(self, handle: int, events: int) -> None:
        try:
            data = os.read(handle, AT_ONCE)
        except BlockingIOError:
            return
        except OSError:  # a pseudo-terminal that nobody has open any more
            data = b""
        output = self._outputs[handle]
        output.held += data
        if packets := pack_lines(*output.place, output.held, unfinished=not data or not self._whole_lines):
            self._remember(packets)
            self._send(packets)
        if not data:
            self._close(handle, self._outputs)
            self._ends += (end := HEADER.pack(*output.place, 0))
            self._send(end)

    def _write(self, handle: int, events: int) -> None:
        each = self._inputs[handle]
        try:
            del each.held[: os.write(handle, each.held)]
        except BlockingIOError:
            return
        except OSError:  # nobody reads it any more
            self._close(handle, self._inputs)
        else:
            self._offer(handle, each)
        self._watch()

    def _close(self, handle: int, of: dict[int, _Output] | dict[int, _Input]) -> None:
        self._loop.leave(handle)
        os.close(handle)
        del of[handle]
        self._full.discard(handle)


class _Output:
    """A task's output: whose it is, and the beginning of a line that has no end yet."""

    def __init__(self, kind: PacketType, gtaskid: int, ltaskid: int) -> None:
        self.place = (int(kind), gtaskid, ltaskid)
        self.held = bytearray()


class _Input:
    """A task's input: what it has not read yet, and whether anything follows."""

    def __init__(self, gtaskid: int) -> None:
        self.gtaskid = gtaskid
        self.held = bytearray()
        self.ended = False
