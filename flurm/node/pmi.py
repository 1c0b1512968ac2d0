"""PMI: how the tasks of an MPI program find each other. Each has a socket to its step's manager, and says on it

    PMI-1    cmd=put kvsname=7.0 key=k value=v            a line
    PMI-2    44    cmd=kvs-put;key=k;value=v;             its length first; a semicolon within a value stands twice

What tasks put they can get after a fence, at which all tasks of the step wait for each other. srun collects what each
node has and sends all of it to every node: `u32 length | u16 0 | u32 node | name | u32 1 | u32 fence | key, value ...`
one way, `u16 1 | u32 fence | key, value ...` back, through the daemon. As slurmd 22.05's mpi/pmi2 was seen to do.

Standard library only.
"""

from __future__ import annotations

import contextlib
import select
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from flurm.node.loop import Loop
from flurm.node.outbox import send_away
from flurm.portable.sockets import NO_SIGNAL

__all__ = ["PmiServer"]

MOST_BYTES = 1 << 26
"""Of all that a step's tasks have put."""
LONGEST = 1 << 16
"""Bytes of one request."""
_HEADER = 6


class PmiServer:
    """Serves the tasks of a step on this node. `own` is what srun's plan says of PMI, `give_up` ends the step."""

    def __init__(self, loop: Loop, own: dict[str, Any], give_up: Callable[[str], None]) -> None:
        self._loop = loop
        self._own = own
        self._give_up = give_up
        self._clients: list[_Client] = []
        self._fresh: dict[str, str] = {}
        """What was put since the last fence."""
        self._known: dict[str, str] = {}
        self._node: dict[str, str] = {}
        self._held = self._fences = 0
        self._is_at_fence = False

    def admit(self, rank: int) -> int:
        """The socket of a new task, which this process closes once the task is there."""
        ours, theirs = socket.socketpair()
        client = _Client(ours, rank)
        self._clients.append(client)
        self._loop.watch(ours.fileno(), select.POLLIN, partial(self._read, client))
        return theirs.detach()

    def variables(self, rank: int, handle: int) -> dict[str, str]:
        """What tells a task where its socket is, and who it is."""
        size, job = self._own["size"], self._own["job"]
        return {"PMI_FD": str(handle), "PMI_JOBID": job, "PMI_RANK": str(rank), "PMI_SIZE": str(size)}

    def fence_is_over(self, data: bytes) -> None:
        """srun has everything that was put: tasks go on."""
        if data[:6] != struct.pack(">HI", 1, self._fences) or not self._is_at_fence or not self._may_hold(len(data)):
            return
        self._is_at_fence = False
        words = list(_words(data[6:]))
        self._known |= dict(zip(words[::2], words[1::2], strict=False))
        for client in self._clients:
            if client.waits_for == "fence":
                client.waits_for = ""
                client.answer("barrier_out" if client.version == 1 else "kvs-fence-response", rc="0")

    def _read(self, client: _Client, events: int) -> None:
        try:
            data = client.socket.recv(65536, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        try:
            client.received += data
            while (request := client.next()) is not None:
                self._serve(client, request)
        except (ValueError, KeyError):  # no request
            data = b""
        if not data:
            self._loop.leave(client.socket.fileno())
            client.socket.close()
            self._clients.remove(client)

    def _serve(self, client: _Client, request: dict[str, str]) -> None:
        match request["cmd"]:
            case "init":
                client.begin(request)
            case "fullinit":
                told = {"pmi-version": "2", "pmi-subversion": "0", "rank": str(client.rank), "size": self._size()}
                client.answer("fullinit-response", rc="0", **told, appnum="-1", debugged="FALSE", pmiverbose="FALSE")
            case "get_maxes":
                client.answer("maxes", rc="0", kvsname_max="256", keylen_max="64", vallen_max="1024")
            case "get_appnum":
                client.answer("appnum", rc="0", appnum="-1")
            case "get_universe_size":
                client.answer("universe_size", rc="0", size=self._size())
            case "get_my_kvsname":
                client.answer("my_kvsname", rc="0", kvsname=self._own["job"])
            case "job-getid":
                client.answer("job-getid-response", rc="0", jobid=self._own["job"])
            case "put" | "kvs-put" as name:
                self._put(request["key"], request["value"], self._fresh)
                client.answer("put_result" if name == "put" else "kvs-put-response", rc="0")
            case "get":
                value = self._known.get(request["key"], self._attribute(request["key"]))
                client.answer("get_result", **({"rc": "1"} if value is None else {"rc": "0", "value": value}))
            case "kvs-get":
                client.find("kvs-get-response", self._known.get(request["key"]))
            case "info-getjobattr":
                client.find("info-getjobattr-response", self._attribute(request["key"]))
            case "info-getnodeattr":
                self._get_of_node(client, request)
            case "info-putnodeattr":
                self._put(request["key"], request["value"], self._node)
                client.answer("info-putnodeattr-response", rc="0")
                for other in self._clients:
                    if other.waits_for == f"key {request['key']}":
                        other.waits_for = ""
                        other.find("info-getnodeattr-response", request["value"])
            case "barrier_in" | "kvs-fence":
                client.waits_for = "fence"
                self._fence()
            case "finalize":
                client.answer("finalize_ack" if client.version == 1 else "finalize-response", rc="0")
            case "abort":
                why = request.get("msg") or f"status {request.get('exitcode', 'unknown')}"
                self._give_up(f"task {client.rank} has aborted the step: {why[:1000]}")
            case name if client.version == 1:
                client.answer(f"{name.removesuffix('_name')}_result", rc="1", info="not_supported", msg="not_supported")
            case name:
                client.answer(f"{name}-response", rc="1", errmsg="not supported")

    def _get_of_node(self, client: _Client, request: dict[str, str]) -> None:
        key = request["key"]
        if key not in self._node and request.get("wait") == "TRUE":
            client.waits_for = f"key {key}"
        else:
            client.find("info-getnodeattr-response", self._node.get(key))

    def _put(self, key: str, value: str, where: dict[str, str]) -> None:
        if self._may_hold(len(key) + len(value)):
            where[key] = value

    def _may_hold(self, more: int) -> bool:
        self._held += more
        if self._held > MOST_BYTES:
            self._give_up(f"the step's tasks stored more than {MOST_BYTES} bytes in the PMI key-value store")
        return self._held <= MOST_BYTES

    def _attribute(self, key: str) -> str | None:
        return {"PMI_process_mapping": self._own["mapping"], "universeSize": self._size()}.get(key)

    def _size(self) -> str:
        return str(self._own["size"])

    def _fence(self) -> None:
        """Gives srun what was put here, once all tasks of the node wait."""
        if sum(client.waits_for == "fence" for client in self._clients) < self._own["tasks"]:
            return
        self._fences += 1
        self._is_at_fence = True
        body = struct.pack(">HI", 0, self._own["node_id"]) + _word(self._own["node"])
        body += struct.pack(">II", 1, self._fences)
        body += b"".join(_word(key) + _word(value) for key, value in self._fresh.items())
        self._fresh.clear()
        message = struct.pack(">I", len(body)) + body
        send_away(
            self._loop, (self._own["host"], self._own["port"]), message, partial(self._give_up, "PMI cannot reach srun")
        )


class _Client:
    """One task, and what it waits for: "fence", "key K" of the node, or nothing."""

    def __init__(self, ours: socket.socket, rank: int) -> None:
        self.socket = ours
        self.rank = rank
        self.version = 0
        self.received = b""
        self.waits_for = ""

    def begin(self, request: dict[str, str]) -> None:
        """Goes on in the version that the task speaks."""
        told = {"pmi_version": request["pmi_version"], "pmi_subversion": request["pmi_subversion"]}
        self.version = 1
        self.answer("response_to_init", rc="0", **told)
        self.version = 2 if request["pmi_version"] == "2" else 1

    def next(self) -> dict[str, str] | None:
        """The next whole request. Raises ValueError where it is none."""
        if len(self.received) > LONGEST:
            raise ValueError("the PMI request is too long")
        if self.version < 2:
            line, end, rest = self.received.partition(b"\n")
            if not end:
                return None
            self.received = rest
            words = line.decode(errors="surrogateescape").split()
            return dict(word.split("=", 1) for word in words if "=" in word)
        if len(self.received) < _HEADER or len(self.received) < (end_at := _HEADER + int(self.received[:_HEADER])):
            return None
        text = self.received[_HEADER:end_at].decode(errors="surrogateescape")
        self.received = self.received[end_at:]
        fields = text.replace(";;", "\0").split(";")
        return {key: value.replace("\0", ";") for key, _, value in (field.partition("=") for field in fields)}

    def find(self, name: str, value: str | None) -> None:
        """Answers with a value, or that there is none."""
        told = {"found": "FALSE"} if value is None else {"found": "TRUE", "value": value}
        self.answer(name, rc="0", **told)

    def answer(self, name: str, **told: str) -> None:
        """Sends an answer. A task that does not read is heard no more."""
        if self.version < 2:
            text = " ".join([f"cmd={name}", *(f"{key}={value}" for key, value in told.items())]) + "\n"
            data = text.encode(errors="surrogateescape")
        else:
            fields = {"cmd": name, **told}
            body = "".join(f"{key}={value.replace(';', ';;')};" for key, value in fields.items())
            data = body.encode(errors="surrogateescape")
            data = b"%-6d" % len(data) + data
        with contextlib.suppress(OSError):
            if self.socket.send(data, socket.MSG_DONTWAIT | NO_SIGNAL) == len(data):
                return
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


def _word(text: str) -> bytes:
    data = text.encode(errors="surrogateescape") + b"\0"
    return struct.pack(">I", len(data)) + data


def _words(data: bytes) -> Iterator[str]:
    at = 0
    while at + 4 <= len(data):
        (length,) = struct.unpack_from(">I", data, at)
        yield data[at + 4 : at + 4 + length].rstrip(b"\0").decode(errors="surrogateescape")
        at += 4 + length
