"""The web UI's queries to nodes for job output, step usage and node load.

Results are fetched in the background and shared by all viewers. Pages use the latest result, so a hung node delays only
the queries sent to it.
"""

import asyncio
import errno
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread

from flurm.bridge.jobs.copies import list_holders
from flurm.bridge.jobs.run_history import to_job_runs
from flurm.client.output.parts import Part
from flurm.client.output.run_marks import insert_marks
from flurm.client.output.sources import NODE_UNREACHABLE, OutputFile, SourceError, Sources
from flurm.client.output.tail import read_tail, to_display_lines
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.node_queries import query_node
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.portable.output_file import FOREIGN_LINK
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text
from protocol.extensions import encode_request
from protocol.job_copies import FindHolders, Holders
from protocol.job_output import JobOutputRequest
from protocol.schema import Record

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
    Errno.ESLURM_NOT_SUPPORTED: (
        "Node {node} runs Slurm's slurmd, which cannot serve job output. Read the file on the node."
    ),
    Errno.ESLURM_INVALID_JOB_ID: "Node {node} has no record of this job's output.",
    Errno.ESLURM_INVALID_NODE_NAME: "Node {node} is not registered.",
    NODE_UNREACHABLE: "Node {node} is not responding.",
}


class NodeQueryError(Exception):
    """A node did not provide the requested data. The message is shown on the page."""

    def __init__(self, node: str, number: int) -> None:
        """Describe the error number that a query to `node` has returned."""
        message = _ERROR_MESSAGES.get(number, "Node {node} returned an error: {text}.")
        super().__init__(message.format(node=node, text=errno_text(number)))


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
            known_size = previous.size if previous else 0
            try:
                return await self._read_output(job, stream, for_third_party, lambda file: _read_lines(file, known_size))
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
        return await self._read_output(job, stream, for_third_party, lambda file: file.read(offset).data)

    async def fetch_usage_history(self, job: Job, name: str) -> bytes:
        """Return the usage of a job that the node `name` has recorded, or b"" if it is unavailable.

        The RPC is made as the controller, because only the first node knows the owner of a finished job.
        """
        try:
            request = encode_request(JobOutputRequest(job.id, "usage", 0))
            return bytes(getattr(await self.call_node(name, MessageType.REQUEST_FORWARD_DATA, request), "data", b""))
        except NodeQueryError:
            return b""

    async def call_node(self, name: str, msg_type: int, record: Record | None, job: Job | None = None) -> Any:
        """Send an RPC to a node, as the owner of `job` or else as the controller, and return the response.

        Raises NodeQueryError.
        """
        if isinstance(reply := await self.query(name, msg_type, record, job), int):
            raise NodeQueryError(name, reply)
        return reply

    async def query(self, name: str, msg_type: int, record: Record | None, job: Job | None) -> Record | int:
        """Do the same as `call_node`, but return the error number of a failure."""
        return await self.run_for_node(name, lambda: query_node(self._env, name, msg_type, record, job, RPC_TIMEOUT_S))

    def find_holders(self, name: str) -> Holders:
        """Return the nodes that may have a node's copies."""
        return list_holders(self._env.published.cluster, FindHolders(name))

    async def _read_output[T](self, job: Job, stream: str, for_third_party: bool, read: Callable[[OutputFile], T]) -> T:
        """Apply `read` to the file of a job's latest run. Raises NodeQueryError."""

        def call_node(name: str, msg_type: int, request: Record) -> Record | int:
            if name == job.batch_host and (holders := self.find_holders(name)).nodes and not holders.is_origin_up:
                return NODE_UNREACHABLE
            return query_node(self._env, name, msg_type, request, job, RPC_TIMEOUT_S)

        part = Part(to_job_runs(job), stream, job.restarts, job.batch_host or "", is_latest=True)
        file = Sources(call_node, for_third_party=for_third_party, find_holders=self.find_holders).open(part)
        try:
            return await self.run_for_node(part.host, lambda: read(file))
        except SourceError as error:
            raise NodeQueryError(part.host, error.number) from None

    async def run_for_node[T](self, name: str, work: Callable[[], T]) -> T:
        """Run blocking queries to a node on a thread, within the limits on concurrent RPCs."""
        async with self._node_semaphores.setdefault(name, anyio.Semaphore(MAX_RPCS_PER_NODE)):
            return await anyio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._threads)


def _read_lines(file: OutputFile, known_size: int) -> OutputTail:
    """Return the last lines of a file for the job page. Raises SourceError."""
    data, size, path = read_tail(file, known_size=known_size)
    marked = insert_marks(data, size - len(data), file.part)
    lines, is_cut = to_display_lines(marked.decode(errors="replace")), len(data) < size
    whole_lines = lines[1:] if is_cut and len(lines) > 1 else lines
    tail = OutputTail("\n".join(whole_lines[-MAX_LINES:]), str(path), size, not is_cut and len(lines) <= MAX_LINES)
    return (
        tail._replace(failure=f"Node {file.part.host} is not responding. This is {file.copy.describe()}.")
        if file.copy
        else tail
    )
