"""A PMI-1 and PMI-2 server, through which the tasks of an MPI program find each other.

Each task has a socket to its stepd and sends requests such as:

    PMI-1    cmd=put kvsname=7.0 key=k value=v            one line
    PMI-2    44    cmd=kvs-put;key=k;value=v;             length first; a semicolon in a value is doubled

Values become visible after a fence, a barrier across all tasks of the step. Each node sends its values to srun as `u32
length | u16 0 | u32 node | name | u32 1 | u32 fence | key, value ...`. srun returns all values to every node, through
flurmd, as `u16 1 | u32 fence | key, value ...`. This matches the observed behaviour of mpi/pmi2 in slurmd 22.05.
"""

import contextlib
import select
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from flurm.node.event_loop import EventLoop
from flurm.node.srun_connections import send_async
from flurm.portable.sockets import NO_SIGNAL
from protocol.pmi import MAX_KVS_BYTES

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import PmiSection


MAX_REQUEST_BYTES = 1 << 16
_HEADER_BYTES = 6


class PmiServer:
    """The PMI server for a step's tasks on this node. `settings` is the PMI section of the step's plan."""

    def __init__(self, loop: EventLoop, settings: PmiSection, abort_step: Callable[[str], None]) -> None:
        """Set up a step's PMI-1 and PMI-2 server on `loop`, with no tasks and an empty key-value store.

        `abort_step` is called with the reason if a task aborts, the store exceeds its limit or srun is unreachable.
        """
        self._loop = loop
        self._settings = settings
        self._abort_step = abort_step
        self._clients: list[_PmiClient] = []
        self._uncommitted: dict[str, str] = {}
        """The values put since the last fence."""
        self._kvs: dict[str, str] = {}
        self._node_attributes: dict[str, str] = {}
        self._stored_bytes = self._fences = 0
        self._is_at_fence = False

    def add_task(self, rank: int) -> int:
        """Create a task's PMI socket and return the task's end, which the caller closes after the fork."""
        connection, task_end = socket.socketpair()
        client = _PmiClient(connection, rank)
        self._clients.append(client)
        self._loop.watch(connection.fileno(), select.POLLIN, partial(self._read, client))
        return task_end.detach()

    def variables(self, rank: int, fd: int) -> dict[str, str]:
        """Return the PMI_* environment variables that give a task its socket, rank, job ID and step size."""
        size, job = self._settings["size"], self._settings["job"]
        return {"PMI_FD": str(fd), "PMI_JOBID": job, "PMI_RANK": str(rank), "PMI_SIZE": str(size)}

    def complete_fence(self, data: bytes) -> None:
        """Store the values that srun collected from all nodes and release the tasks waiting at the fence."""
        if (
            data[:6] != struct.pack(">HI", 1, self._fences)
            or not self._is_at_fence
            or not self._reserve_bytes(len(data))
        ):
            return
        self._is_at_fence = False
        tokens = list(_unpack_strings(data[6:]))
        self._kvs |= dict(zip(tokens[::2], tokens[1::2], strict=False))
        for client in self._clients:
            if client.waits_for == "fence":
                client.waits_for = ""
                client.reply("barrier_out" if client.version == 1 else "kvs-fence-response", rc="0")

    def _read(self, client: _PmiClient, events: int) -> None:
        """Read and handle a task's requests, dropping its connection on EOF or a malformed request."""
        try:
            data = client.socket.recv(65536, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        try:
            client.received += data
            while (request := client.next_request()) is not None:
                self._handle_request(client, request)
        except ValueError, KeyError:  # Malformed request.
            data = b""
        if not data:
            self._loop.unwatch(client.socket.fileno())
            client.socket.close()
            self._clients.remove(client)

    def _handle_request(self, client: _PmiClient, request: dict[str, str]) -> None:
        """Execute one PMI-1 or PMI-2 command from a task, replying with an error if it is unsupported.

        Replies to fences and to waiting lookups are deferred. Raises KeyError if a required field is missing.
        """
        match request["cmd"]:
            case "init":
                client.handle_init(request)
            case "fullinit":
                values = {
                    "pmi-version": "2",
                    "pmi-subversion": "0",
                    "rank": str(client.rank),
                    "size": self._universe_size(),
                }
                client.reply("fullinit-response", rc="0", **values, appnum="-1", debugged="FALSE", pmiverbose="FALSE")
            case "get_maxes":
                client.reply("maxes", rc="0", kvsname_max="256", keylen_max="64", vallen_max="1024")
            case "get_appnum":
                client.reply("appnum", rc="0", appnum="-1")
            case "get_universe_size":
                client.reply("universe_size", rc="0", size=self._universe_size())
            case "get_my_kvsname":
                client.reply("my_kvsname", rc="0", kvsname=self._settings["job"])
            case "job-getid":
                client.reply("job-getid-response", rc="0", jobid=self._settings["job"])
            case "put" | "kvs-put" as name:
                self._put(request["key"], request["value"], self._uncommitted)
                client.reply("put_result" if name == "put" else "kvs-put-response", rc="0")
            case "get":
                value = self._kvs.get(request["key"], self._job_attribute(request["key"]))
                client.reply("get_result", **({"rc": "1"} if value is None else {"rc": "0", "value": value}))
            case "kvs-get":
                client.reply_to_lookup("kvs-get-response", self._kvs.get(request["key"]))
            case "info-getjobattr":
                client.reply_to_lookup("info-getjobattr-response", self._job_attribute(request["key"]))
            case "info-getnodeattr":
                self._get_node_attribute(client, request)
            case "info-putnodeattr":
                self._put(request["key"], request["value"], self._node_attributes)
                client.reply("info-putnodeattr-response", rc="0")
                for other in self._clients:
                    if other.waits_for == f"key {request['key']}":
                        other.waits_for = ""
                        other.reply_to_lookup("info-getnodeattr-response", request["value"])
            case "barrier_in" | "kvs-fence":
                client.waits_for = "fence"
                self._send_fence_if_ready()
            case "finalize":
                client.reply("finalize_ack" if client.version == 1 else "finalize-response", rc="0")
            case "abort":
                reason = request.get("msg") or f"status {request.get('exitcode', 'unknown')}"
                self._abort_step(f"task {client.rank} has aborted the step: {reason[:1000]}")
            case "spawn" if request.get("spawnssofar") != request.get("totspawns"):
                pass  # PMI-1 sends one request for each program, and expects a reply only to the last.
            case name if client.version == 1:
                client.reply(f"{name.removesuffix('_name')}_result", rc="1", info="not_supported", msg="not_supported")
            case name:
                client.reply(f"{name}-response", rc="1", errmsg="not supported")

    def _get_node_attribute(self, client: _PmiClient, request: dict[str, str]) -> None:
        """Reply with a node attribute, or defer the reply until it is set if the task asked to wait."""
        key = request["key"]
        if key not in self._node_attributes and request.get("wait") == "TRUE":
            client.waits_for = f"key {key}"
        else:
            client.reply_to_lookup("info-getnodeattr-response", self._node_attributes.get(key))

    def _put(self, key: str, value: str, store: dict[str, str]) -> None:
        """Set a key in a PMI store, or abort the step if that would exceed the storage limit."""
        if self._reserve_bytes(len(key) + len(value)):
            store[key] = value

    def _reserve_bytes(self, size: int) -> bool:
        """Count bytes against the storage limit. If it is exceeded, abort the step and return False."""
        self._stored_bytes += size
        if self._stored_bytes > MAX_KVS_BYTES:
            self._abort_step(f"the step's tasks stored more than {MAX_KVS_BYTES} bytes in the PMI key-value store")
        return self._stored_bytes <= MAX_KVS_BYTES

    def _job_attribute(self, key: str) -> str | None:
        """Return the job attribute PMI_process_mapping or universeSize, or None for any other key."""
        return {"PMI_process_mapping": self._settings["mapping"], "universeSize": self._universe_size()}.get(key)

    def _universe_size(self) -> str:
        """Return the step's task count over all nodes, as text for a PMI reply."""
        return str(self._settings["size"])

    def _send_fence_if_ready(self) -> None:
        """Send this node's new values to srun once all of its tasks have reached the fence."""
        if sum(client.waits_for == "fence" for client in self._clients) < self._settings["tasks"]:
            return
        self._fences += 1
        self._is_at_fence = True
        body = struct.pack(">HI", 0, self._settings["node_id"]) + _pack_string(self._settings["node"])
        body += struct.pack(">II", 1, self._fences)
        body += b"".join(_pack_string(key) + _pack_string(value) for key, value in self._uncommitted.items())
        self._uncommitted.clear()
        message = struct.pack(">I", len(body)) + body
        send_async(
            self._loop,
            (self._settings["host"], self._settings["port"]),
            message,
            partial(self._abort_step, "PMI cannot reach srun"),
            self._settings.get("pin", ""),
        )


class _PmiClient:
    """One task's PMI connection. `waits_for` is "fence", "key K" for a node attribute, or empty."""

    def __init__(self, connection: socket.socket, rank: int) -> None:
        """Wrap the PMI socket of the task with this rank. Its init request later sets the PMI version."""
        self.socket = connection
        self.rank = rank
        self.version = 0
        self.received = b""
        self.waits_for = ""

    def handle_init(self, request: dict[str, str]) -> None:
        """Reply to the init request and switch to the PMI version that the task asked for."""
        values = {"pmi_version": request["pmi_version"], "pmi_subversion": request["pmi_subversion"]}
        self.version = 1
        self.reply("response_to_init", rc="0", **values)
        self.version = 2 if request["pmi_version"] == "2" else 1

    def next_request(self) -> dict[str, str] | None:
        """Parse the next buffered request. Return None if it is incomplete; raise ValueError if it is invalid."""
        if len(self.received) > MAX_REQUEST_BYTES:
            raise ValueError("the PMI request is too long")
        if self.version < 2:
            is_block = self.received.startswith(b"mcmd=")  # A request with one field on each line.
            data, end, rest = self.received.partition(b"\nendcmd\n" if is_block else b"\n")
            if not end:
                return None
            self.received = rest
            text = data.decode(errors="surrogateescape")
            tokens = text.removeprefix("m").split("\n") if is_block else text.split()
            return dict(token.split("=", 1) for token in tokens if "=" in token)
        if len(self.received) < _HEADER_BYTES or len(self.received) < (
            end_at := _HEADER_BYTES + int(self.received[:_HEADER_BYTES])
        ):
            return None
        text = self.received[_HEADER_BYTES:end_at].decode(errors="surrogateescape")
        self.received = self.received[end_at:]
        fields = text.replace(";;", "\0").split(";")
        return {key: value.replace("\0", ";") for key, _, value in (field.partition("=") for field in fields)}

    def reply_to_lookup(self, name: str, value: str | None) -> None:
        """Reply with a value, or with found=FALSE if it is None."""
        values = {"found": "FALSE"} if value is None else {"found": "TRUE", "value": value}
        self.reply(name, rc="0", **values)

    def reply(self, name: str, **values: str) -> None:
        """Send a reply without blocking, and disconnect a task that is not reading."""
        if self.version < 2:
            text = " ".join([f"cmd={name}", *(f"{key}={value}" for key, value in values.items())]) + "\n"
            data = text.encode(errors="surrogateescape")
        else:
            fields = {"cmd": name, **values}
            body = "".join(f"{key}={value.replace(';', ';;')};" for key, value in fields.items())
            data = body.encode(errors="surrogateescape")
            data = b"%-6d" % len(data) + data
        with contextlib.suppress(OSError):
            if self.socket.send(data, socket.MSG_DONTWAIT | NO_SIGNAL) == len(data):
                return
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


def _pack_string(text: str) -> bytes:
    """Encode a string for srun's PMI server: a 32-bit length, then the text with a terminating NUL."""
    data = text.encode(errors="surrogateescape") + b"\0"
    return struct.pack(">I", len(data)) + data


def _unpack_strings(data: bytes) -> Iterator[str]:
    """Yield the length-prefixed, NUL-terminated strings in a PMI message from srun."""
    offset = 0
    while offset + 4 <= len(data):
        (length,) = struct.unpack_from(">I", data, offset)
        yield data[offset + 4 : offset + 4 + length].rstrip(b"\0").decode(errors="surrogateescape")
        offset += 4 + length
