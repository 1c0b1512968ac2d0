"""The web UI's queries to nodes for job output, step usage and node load.

A query about a job is made as the job's owner, so the node checks ownership and reads files with that user's
permissions. Results are fetched in the background and shared by all viewers. Pages use the latest result, so a hung
node delays only the queries sent to it.
"""

from __future__ import annotations

import asyncio
import errno
import posixpath
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread
import msgspec

from flurm.client.output_tail import MAX_TAIL_READS, TAIL_BYTES, EndSearch, to_display_lines
from flurm.controller.environment import ControllerEnvironment
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.net import rpc
from flurm.portable.output_file import FOREIGN_LINK
from protocol.auth import ANY
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.job_output import CHUNK_BYTES, JobOutputRequest
from protocol.messages import ForwardData
from protocol.schema import Record
from protocol.versions import OLDEST

__all__ = ["NodeProbes", "NodeQueryError", "OutputTail", "RefreshingCache"]

MAX_LINES = 500
OUTPUT_TTL_S, FINISHED_OUTPUT_TTL_S, LOAD_TTL_S = 0.9, 30.0, 10.0
MAX_WAIT_S = 0.5
"""How long a page waits for a new result before it uses the previous one."""
RPC_TIMEOUT_S = 10.0
MAX_RPCS_PER_NODE, MAX_RPCS = 2, 64
"""Limits on concurrent RPCs."""
MAX_CACHE_ENTRIES = 256
_ERROR_MESSAGES = {
    errno.ENOENT: "The output file does not exist.",
    errno.ELOOP: f"The output file is not shown: {FOREIGN_LINK}.",
    errno.EPERM: (
        "Only the job's owner may read this file: it is private, and FLURM cannot verify that the job wrote it."
    ),
    errno.ESPIPE: "The output goes to a pipe or device, so it cannot be displayed.",
    Errno.ESLURM_INVALID_JOB_ID: "Node {node} has no record of this job's output.",
}


class NodeQueryError(Exception):
    """A node did not provide the requested data. The message is shown on the page."""


class OutputTail(NamedTuple):
    """The last lines of a job's output file, or the reason (`failure`) that they are unavailable.

    `size` is the file's size in bytes. `is_complete` means that `text` is the entire file.
    """

    text: str = ""
    path: str = ""
    size: int = 0
    is_complete: bool = True
    failure: str = ""


@dataclass
class _CacheEntry:
    """The cached result of a node query, its monotonic expiry time and its latest refresh task."""

    value: Any = None
    expires_s: float = 0.0
    task: asyncio.Task[None] | None = None


class RefreshingCache:
    """An LRU cache that refreshes an expired entry in the background when it is requested."""

    def __init__(self) -> None:
        """Create an empty cache. Values are fetched only when they are requested."""
        self._entries: OrderedDict[Hashable, _CacheEntry] = OrderedDict()

    async def get(
        self, key: Hashable, fetch: Callable[[Any], Awaitable[Any]], ttl_s: float, max_wait_s: float | None = None
    ) -> Any:
        """Return the cached value, or None if there is none yet, waiting briefly for any refresh.

        `fetch` is called with the previous value.
        """
        entry = self._entries.setdefault(key, _CacheEntry())
        self._entries.move_to_end(key)
        if len(self._entries) > MAX_CACHE_ENTRIES and (oldest := self._entries.popitem(last=False)[1].task) is not None:
            oldest.cancel()

        async def refresh() -> None:
            """Reset the cache entry's expiry time, then fetch and store its new value."""
            entry.expires_s = time.monotonic() + ttl_s
            entry.value = await fetch(entry.value)

        if (entry.task is None or entry.task.done()) and time.monotonic() >= entry.expires_s:
            entry.task = asyncio.create_task(refresh())
        if entry.task is not None:
            await asyncio.wait([entry.task], timeout=max_wait_s or MAX_WAIT_S)
        return entry.value


class NodeProbes:
    """A client for the web UI's node queries, with caches and concurrency limits. Use it from one event loop."""

    def __init__(self, env: ControllerEnvironment) -> None:
        """Set up empty caches of job output and node load, and limits on concurrent RPCs to nodes."""
        self._env = env
        self._tails, self._loads = RefreshingCache(), RefreshingCache()
        self._threads = anyio.CapacityLimiter(MAX_RPCS)
        self._node_semaphores: WeakValueDictionary[str, anyio.Semaphore] = WeakValueDictionary()

    async def tail(self, job: Job, stream: str, *, for_third_party: bool = True) -> OutputTail:
        """Return the last lines of a job's "stdout" or "stderr", which may be slightly out of date.

        `for_third_party` means that the reader is neither root nor the job's owner.
        """
        is_finished = job.state.is_finished and not job.is_completing

        async def fetch(previous: OutputTail | None) -> OutputTail:
            """Read the end of the job's output from its node, or return `previous` with the error added."""
            try:
                return await self._fetch_tail(job, stream, previous.size if previous else 0, for_third_party)
            except NodeQueryError as error:
                return (previous or OutputTail())._replace(failure=str(error))

        key = job.id, job.submit_s, job.restarts, stream, is_finished, for_third_party
        cached = await self._tails.get(key, fetch, FINISHED_OUTPUT_TTL_S if is_finished else OUTPUT_TTL_S)
        return cached or OutputTail(failure=f"Loading output from {job.batch_host} …")

    async def load(self, node: Node) -> Any:
        """Return the node's cached ping response, with its load and free memory, or None if there is none."""

        async def fetch(previous: object) -> object:
            """Ping the node for its load and free memory, or return None on failure; ignore `previous`."""
            try:
                return await self.call_node(node.name, MessageType.REQUEST_PING, None)
            except NodeQueryError:
                return None

        return await self._loads.get(node.name, fetch, LOAD_TTL_S)

    async def read_chunk(self, job: Job, stream: str, offset: int, *, for_third_party: bool = True) -> bytes:
        """Read one chunk of a job's "stdout" or "stderr" from its node, starting at byte `offset`.

        `for_third_party` means that the reader is neither root nor the job's owner. Raises NodeQueryError.
        """
        return (await self._read_output(job, stream, offset, for_third_party)).data

    async def fetch_usage_history(self, job: Job, name: str) -> bytes:
        """Return the usage of a job that the node `name` has recorded, or b"" if it is unavailable.

        The RPC is made as the controller, because only the first node knows the owner of a finished job.
        """
        node = self._env.published.cluster.nodes.get(name)
        if node is None or node.facts is None or not node.facts.is_flurm:
            return b""
        try:
            request = ForwardData(JobOutputRequest(job.id, "usage", 0).address)
            return bytes(getattr(await self.call_node(name, MessageType.REQUEST_FORWARD_DATA, request), "data", b""))
        except NodeQueryError:
            return b""

    async def call_node(self, name: str, msg_type: int, record: Record | None, job: Job | None = None) -> Any:
        """Send an RPC to a node, as the owner of `job` or else as the controller, and return the response.

        Raises NodeQueryError.
        """
        env, signer = self._env, self._env.authority.signer
        if (node := env.published.cluster.nodes.get(name)) is None or node.facts is None:
            raise NodeQueryError(f"Node {name} is not registered.")
        if job is not None:
            signer = msgspec.structs.replace(signer, uid=job.spec.user_id, gid=job.spec.group_id)
        address, version = (node.address or node.hostname or name, node.port), node.facts.protocol_version or OLDEST

        def call() -> rpc.RpcResponse:
            """Send the RPC to the node and block until it responds or times out."""
            return env.call_node(
                address, msg_type, record, version=version, signer=signer, restrict_uid=env.node_uids.get(name, ANY),
                timeout_s=RPC_TIMEOUT_S, limit=2 * CHUNK_BYTES,
            )  # fmt: skip

        try:
            async with self._node_semaphores.setdefault(name, anyio.Semaphore(MAX_RPCS_PER_NODE)):
                body = (await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._threads)).body
        except (rpc.UnreachableError, ProtocolError):
            raise NodeQueryError(f"Node {name} is not responding.") from None
        if code := Errno.SLURM_UNEXPECTED_MSG_ERROR if body is None else getattr(body, "return_code", 0):
            raise NodeQueryError(
                _ERROR_MESSAGES.get(code, "Node {node} returned an error: {text}.").format(
                    node=name, text=errno_text(code)
                )
            )
        return body

    async def _read_output(self, job: Job, stream: str, offset: int, for_third_party: bool) -> ForwardData:
        """Request a chunk of output from the job's batch host. Raises NodeQueryError.

        `for_third_party` means that the reader is neither root nor the job's owner.
        """
        name = job.batch_host or ""
        node = self._env.published.cluster.nodes.get(name)
        if node is not None and node.facts is not None and not node.facts.is_flurm:
            raise NodeQueryError(
                f"Node {name} runs Slurm's slurmd, which cannot serve job output. Read the file on the node."
            )
        request = ForwardData(JobOutputRequest(job.id, stream, offset, for_third_party).address)
        response = await self.call_node(name, MessageType.REQUEST_FORWARD_DATA, request, job)
        if not isinstance(response, ForwardData):
            raise NodeQueryError(f"Node {name} does not support reading job output.")
        return response

    async def _fetch_tail(self, job: Job, stream: str, size: int, for_third_party: bool) -> OutputTail:
        """Find the end of a job's output file near its last known `size`, and return its last lines."""
        search = EndSearch(size)
        for _ in range(MAX_TAIL_READS):
            response = await self._read_output(job, stream, offset := search.offset, for_third_party)
            if not search.advance(len(response.data)):
                break
        else:
            raise NodeQueryError("The output file is growing faster than it can be read.")
        size = offset + len(response.data)
        data = response.data
        if offset and len(data) < TAIL_BYTES:
            data = (await self._read_output(job, stream, max(0, size - TAIL_BYTES), for_third_party)).data[
                : min(size, TAIL_BYTES)
            ]
        lines = to_display_lines(data[-TAIL_BYTES:].decode(errors="replace"))
        tail_lines = lines[size > TAIL_BYTES and len(lines) > 1 :][-MAX_LINES:]
        path = posixpath.join(job.script.work_dir or "", response.address or "")
        return OutputTail("\n".join(tail_lines), path, size, size <= TAIL_BYTES and len(tail_lines) == len(lines))
