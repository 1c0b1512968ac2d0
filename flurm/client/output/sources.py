"""The places from which a job's output is read.

A `Source` is one such place. `Sources.open` lists those of a run in order of preference, and the `OutputFile` that it
returns uses the first that answers, or else raises the first one's error. Callers see only that file, so a new kind of
source is added in `Sources.open`.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Container, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol, TypeVar

from flurm.client.output.parts import Part
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.job_output import FileStatus, JobOutputRequest, parse_file_status
from protocol.messages.launch import ForwardData
from protocol.schema import Record

NODE_UNREACHABLE = Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR
_SLOW_ERRORS = (NODE_UNREACHABLE, Errno.ESLURMD_TOO_MANY_RPCS, errno.ETIMEDOUT)

T = TypeVar("T")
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

    def size(self) -> int | None:
        """Return the size of the file, or None if the run has not opened it yet. Raises SourceError."""
        return self._ask_sources(lambda source: source.size(self.part), ())

    def _ask_sources(self, ask: Callable[[Source], T], final_errors: Container[int]) -> T:
        self.failures = []
        for source in self._sources:
            try:
                answer = ask(source)
            except SourceError as failure:
                self.failures.append(failure)
                if failure.number in final_errors:
                    break
            else:
                self._fewest_failures = min(self._fewest_failures, len(self.failures))
                return answer
        raise self.failures[0]


class Sources:
    """The sources of job output that one user can reach from this process."""

    def __init__(
        self, call_node: CallNode, local: Source | None = None, *, for_third_party: bool = False, retries: bool = False
    ) -> None:
        """Prepare to read from nodes, and from the `local` file system if there is one.

        `for_third_party` means that the output is for someone other than the job's owner and root. Unless `retries` is
        set, a node that has not answered in time is not asked again.
        """
        self._call_node, self._local = call_node, local
        self._for_third_party, self._retries = for_third_party, retries
        self._slow_nodes: dict[str, int] = {}

    def open(self, part: Part) -> OutputFile:
        """Return the file of a run, without any request yet."""
        own_node = _NodeSource(part.host, self._ask_node)
        substitutes: list[Source] = []
        if part.last_host not in (None, part.host):  # It shares a file system with the run's node.
            substitutes.append(_NodeSource(part.last_host, self._ask_node))
        if self._local is not None:
            substitutes.append(self._local)
        is_host_suspect = part.has_lost_host and not part.is_latest
        return OutputFile(part, [*substitutes, own_node] if is_host_suspect else [own_node, *substitutes])

    def status_on_host(self, part: Part) -> FileStatus | None:
        """Return the status of a run's file on its own node, or None if the node does not provide it."""
        try:
            return _NodeSource(part.host, self._ask_node).status(part)
        except SourceError:
            return None

    def _ask_node(self, name: str, request: JobOutputRequest) -> ForwardData:
        """Send a request for output to a node. Raises SourceError."""
        if name in self._slow_nodes:
            raise SourceError(self._slow_nodes[name], name)
        request = request._replace(for_third_party=self._for_third_party)
        reply = self._call_node(name, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        if isinstance(reply, ForwardData):
            return reply
        number = reply if isinstance(reply, int) else Errno.SLURM_UNEXPECTED_MSG_ERROR
        if number in _SLOW_ERRORS and not self._retries:
            self._slow_nodes[name] = number
        raise SourceError(number, name)


class _NodeSource:
    """A node's flurmd, which serves the file of the job's latest run on that node."""

    def __init__(self, name: str, ask_node: Callable[[str, JobOutputRequest], ForwardData]) -> None:
        self._name, self._ask_node = name, ask_node

    def read(self, part: Part, offset: int) -> Chunk:
        reply = self._ask_node(self._name, JobOutputRequest(part.job.job_id, part.stream, offset))
        return Chunk(reply.data, self._served_path(part, reply))

    def size(self, part: Part) -> int | None:
        status = self.status(part)
        return None if status is None else status.size

    def status(self, part: Part) -> FileStatus | None:
        reply = self._ask_node(self._name, JobOutputRequest(part.job.job_id, part.stream, 0, for_status=True))
        self._served_path(part, reply)
        return parse_file_status(reply.data)

    def _served_path(self, part: Part, reply: ForwardData) -> Path:
        """Return the path in a reply. Raises SourceError if it belongs to a later run."""
        path = Path(part.job.work_dir or "", reply.address or "")
        has_file_per_run = re.search("%[0-9]*r", part.pattern or "")
        if has_file_per_run and not part.is_latest and path != part.path:
            raise SourceError(errno.ENOENT, self._name)
        return path
