"""The places from which a job's output is read.

A `Source` is one such place. `Sources.open` lists those of a run in order of preference, and the `OutputFile` that it
returns uses the first that answers, or else raises the first one's error. Callers see only that file, so a new kind of
source is added in `Sources.open`.
"""

import enum
import errno
import re
import time
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple, Protocol

from flurm.client.output.copy_source import AskHolder, OutputCopy, find_copy, read_copy
from flurm.client.output.parts import Part
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import CopiedOutput, encode_request
from protocol.job_copies import Holders
from protocol.job_output import FileStatus, JobOutputRequest, parse_file_status
from protocol.job_waits import AwaitOutput
from protocol.messages.launch import ForwardData
from protocol.schema import Record

NODE_UNREACHABLE = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
_SLOW_ERRORS = (NODE_UNREACHABLE, Errno.ESLURMD_TOO_MANY_RPCS, errno.ETIMEDOUT)
_LOST_ERRORS = (NODE_UNREACHABLE, Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_INVALID_NODE_NAME)
HOLDERS_TTL_S = 2.0
WAIT_RETRY_DELAY_S = 30.0
"""How long a file is polled after its node has refused to wait."""

CallNode = Callable[[str, MessageType, Record], Record | int]
"""A function that sends a request to the named node, and returns the reply or an error number."""


class SourceError(Exception):
    """A source did not provide a file."""

    def __init__(self, number: int, node: str | None, text: str | None = None) -> None:
        """Store the errno or Slurm error number, and the node that was asked, which is None for this host."""
        super().__init__(text)
        self.number, self.node, self.text = number, node, text


class Chunk(NamedTuple):
    """Up to CHUNK_BYTES of a file, fewer only at its end, and the path at which the source found the file."""

    data: bytes
    path: Path


class News(enum.Enum):
    """The result of waiting for a file's node."""

    CHANGED = enum.auto()
    """The next read gets the new chunk without a request."""
    NONE = enum.auto()
    """Nothing was written until the time was up or the script ended."""
    UNKNOWN = enum.auto()
    """The node cannot wait, so the file has to be polled."""


class Source(Protocol):
    """A place that may have the file of a run. Both methods raise SourceError."""

    def read(self, part: Part, offset: int) -> Chunk:
        """Return the chunk at an offset of the file, which is empty if the run has not opened the file yet."""

    def size(self, part: Part) -> int | None:
        """Return the size of the file, or None if the run has not opened it yet."""


class OutputFile:
    """The output file of a run, read from the first source that has it."""

    def __init__(self, part: Part, sources: Sequence[Source]) -> None:
        """Prepare to read from `sources`, in order of preference."""
        self.part, self._sources = part, sources
        self.failures: list[SourceError] = []
        """The errors of the sources that did not answer the latest request."""
        self._fewest_failures = len(sources)
        self.copy: OutputCopy | None = None
        """The second copy, if the latest answer came from it."""

    @property
    def may_lag(self) -> bool:
        """Whether the latest answer came from a substitute for an earlier source, which may have had newer content."""
        return len(self.failures) > self._fewest_failures

    @property
    def is_host_unreachable(self) -> bool:
        """Whether the run's node failed to answer the latest request."""
        return any((failure.node, failure.number) == (self.part.host, NODE_UNREACHABLE) for failure in self.failures)

    def read(self, offset: int, *, min_bytes: int = 0, final_errors: Container[int] = ()) -> Chunk:
        """Return the chunk at `offset` from a source that has at least `min_bytes` there. Raises SourceError.

        After one of `final_errors`, no further source is tried.
        """

        def read_from(source: Source) -> Chunk:
            if len((chunk := source.read(self.part, offset)).data) < min_bytes:
                raise SourceError(errno.EIO, None, "the file is shorter than the run left it")
            return chunk

        return self._ask_sources(read_from, final_errors)

    def await_change(self, offset: int, known_bytes: int, wait_s: float) -> News:
        """Wait until the chunk at `offset` has another length, if the run's node is the source."""
        first = self._sources[0]
        if self.is_host_unreachable or not isinstance(first, _NodeSource):
            return News.UNKNOWN
        return first.await_change(self.part, offset, known_bytes, wait_s)

    def size(self) -> int | None:
        """Return the size of the file, or None if the run has not opened it yet. Raises SourceError."""
        return self._ask_sources(lambda source: source.size(self.part), ())

    def _ask_sources[T](self, ask: Callable[[Source], T], final_errors: Container[int]) -> T:
        self.failures = []
        for source in self._sources:
            try:
                answer = ask(source)
            except SourceError as failure:
                self.failures.append(failure)
                # That this host lacks the file says nothing about whether the run has created it.
                if failure.number in final_errors and (failure.node, failure.number) != (None, errno.ENOENT):
                    break
            else:
                self._fewest_failures = min(self._fewest_failures, len(self.failures))
                self.copy = source.found if isinstance(source, _CopySource) else None
                return answer
        raise self.failures[0]


class Sources:
    """The sources of job output that one user can reach from this process."""

    def __init__(
        self,
        call_node: CallNode,
        local: Source | None = None,
        *,
        for_third_party: bool = False,
        retries: bool = False,
        find_holders: Callable[[str], Holders] = lambda node: Holders(),
    ) -> None:
        """Prepare to read from nodes, and from the `local` file system if there is one.

        `for_third_party` means that the output is for someone other than the job's owner and root. Unless `retries` is
        set, a node that has not answered in time is not asked again. `find_holders` names the nodes that may have a
        node's copies.
        """
        self._call_node, self._local = call_node, local
        self._for_third_party, self._retries = for_third_party, retries
        self._slow_nodes: dict[str, int] = {}
        self._find_holders = find_holders
        self._holders: dict[str, tuple[Holders, float]] = {}
        self._lost_nodes: dict[str, int] = {}
        """The errors of the nodes that did not answer their latest request, or do not know the job."""

    def open(self, part: Part) -> OutputFile:
        """Return the file of a run, without any request yet."""
        own_node = _NodeSource(part.host, self._ask_node, self._call_node)
        substitutes: list[Source] = []
        if part.last_host not in (None, part.host):  # It shares a file system with the run's node.
            substitutes.append(_NodeSource(part.last_host, self._ask_node, self._call_node))
        if self._local is not None:
            substitutes.append(self._local)
        is_host_suspect = part.has_lost_host and not part.is_latest
        originals = [*substitutes, own_node] if is_host_suspect else [own_node, *substitutes]
        return OutputFile(part, [*originals, _CopySource(self._ask_holder, self._stand_ins)])

    def status_on_host(self, part: Part) -> FileStatus | None:
        """Return the status of a run's file on its own node, or None if neither that nor a copy provides it."""
        try:
            return _NodeSource(part.host, self._ask_node, self._call_node).status(part)
        except SourceError:
            copy = find_copy(self._ask_holder, self._stand_ins(part), part)
            return copy and FileStatus(copy.header.mtime_ns, copy.header.size)

    def find_copy(self, part: Part) -> OutputCopy | None:
        """Return the newest copy of a run's file that can be reached."""
        return find_copy(self._ask_holder, self._holders_up(part.host), part)

    def _stand_ins(self, part: Part) -> list[str]:
        """Return the holders to ask. A file that its own node has lost, or withholds, is not read from a copy."""
        if part.host not in self._lost_nodes or self._for_third_party:
            return []
        holders = self.holders_of(part.host)  # A node that has lost its disk may hold copies of what it had.
        return [*self._holders_up(part.host), *([part.host] if holders.nodes and holders.is_origin_up else [])]

    def _holders_up(self, name: str) -> list[str]:
        return [holder.name for holder in self.holders_of(name).nodes if holder.is_up]

    def holders_of(self, name: str) -> Holders:
        """Return the nodes that may have a node's copies. The answer is kept for HOLDERS_TTL_S."""
        if name not in self._holders or self._holders[name][1] < time.monotonic():
            self._holders[name] = self._find_holders(name), time.monotonic() + HOLDERS_TTL_S
        return self._holders[name][0]

    def _ask_holder(self, name: str, request: CopiedOutput) -> bytes | None:
        reply = self._call_node(name, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        return reply.data if isinstance(reply, ForwardData) else None

    def _ask_node(self, name: str, request: JobOutputRequest) -> ForwardData:
        """Send a request for output to a node. Raises SourceError."""
        if name in self._slow_nodes:
            raise SourceError(self._slow_nodes[name], name)
        was_unreachable = self._lost_nodes.get(name) == NODE_UNREACHABLE
        if was_unreachable and (holders := self.holders_of(name)).nodes and not holders.is_origin_up:
            raise SourceError(NODE_UNREACHABLE, name)  # Each chunk would wait for a timeout.
        self._lost_nodes.pop(name, None)
        request = request._replace(for_third_party=self._for_third_party)
        reply = self._call_node(name, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        if isinstance(reply, ForwardData):
            return reply
        number = reply if isinstance(reply, int) else Errno.SLURM_UNEXPECTED_MSG_ERROR
        if number in _LOST_ERRORS:
            self._lost_nodes[name] = number
        if number in _SLOW_ERRORS and not self._retries:
            self._slow_nodes[name] = number
        raise SourceError(number, name)


class _NodeSource:
    """A node's flurmd, which serves the file of the job's latest run on that node."""

    def __init__(
        self, name: str, ask_node: Callable[[str, JobOutputRequest], ForwardData], call_node: CallNode
    ) -> None:
        self._name, self._ask_node, self._call_node = name, ask_node, call_node
        self._awaited: dict[int, ForwardData] = {}
        """The reply that a wait has just brought, by its offset."""
        self._polls_until_s = 0.0

    def await_change(self, part: Part, offset: int, known_bytes: int, wait_s: float) -> News:
        if time.monotonic() < self._polls_until_s:
            return News.UNKNOWN
        stream: Literal["stdout", "stderr"] = "stderr" if part.stream == "stderr" else "stdout"
        request = AwaitOutput(part.job.job_id, part.run, stream, offset, known_bytes, int(1000 * wait_s))
        reply = self._call_node(self._name, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        if isinstance(reply, ForwardData):
            self._awaited = {offset: reply}
            return News.CHANGED
        if reply in (errno.ETIMEDOUT, Errno.ESLURM_ALREADY_DONE):
            return News.NONE
        self._polls_until_s = time.monotonic() + WAIT_RETRY_DELAY_S
        return News.UNKNOWN

    def read(self, part: Part, offset: int) -> Chunk:
        awaited, self._awaited = self._awaited.get(offset), {}
        reply = awaited or self._ask_node(self._name, JobOutputRequest(part.job.job_id, part.stream, offset))
        return Chunk(reply.data, _path_of_run(part, reply.address, self._name))

    def size(self, part: Part) -> int | None:
        status = self.status(part)
        return None if status is None else status.size

    def status(self, part: Part) -> FileStatus | None:
        reply = self._ask_node(self._name, JobOutputRequest(part.job.job_id, part.stream, 0, for_status=True))
        _path_of_run(part, reply.address, self._name)
        return parse_file_status(reply.data)


class _CopySource:
    """The second copy of the file, on another node."""

    def __init__(self, ask: AskHolder, list_holders: Callable[[Part], list[str]]) -> None:
        self._ask, self._list_holders = ask, list_holders
        self.found: OutputCopy | None = None

    def read(self, part: Part, offset: int) -> Chunk:
        return self._read(part, offset)[1]

    def size(self, part: Part) -> int:
        return self._read(part, None)[0].header.size

    def _read(self, part: Part, offset: int | None) -> tuple[OutputCopy, Chunk]:
        holders = self._list_holders(part)
        known = self.found if self.found and self.found.holder in holders else find_copy(self._ask, holders, part)
        self.found = None
        with suppress(OSError):
            if known is not None:
                self.found, data = read_copy(self._ask, known.holder, part, offset)
                return self.found, Chunk(data, _path_of_run(part, self.found.header.path, known.holder))
        raise SourceError(errno.ENOENT, part.host)


def _path_of_run(part: Part, served: str | None, node: str) -> Path:
    """Return the path that a node has served. Raises SourceError if it belongs to a later run."""
    path = Path(part.job.work_dir or "", served or "")
    has_file_per_run = re.search("%[0-9]*r", part.pattern or "")
    if has_file_per_run and not part.is_latest and path != part.path:
        raise SourceError(errno.ENOENT, node)
    return path
