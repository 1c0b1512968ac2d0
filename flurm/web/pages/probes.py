"""What pages ask of nodes: the end of a job's output, what its steps use, a node's load.

A node is asked about a job in the name of the job's owner, so it reads as him and checks that the job is his. Answers
are fetched beside the pages and shared by all who look: a page takes what is there, and a node that hangs holds up
nothing but the questions to itself.
"""

from __future__ import annotations

import asyncio
import errno
import posixpath
import re
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread
import msgspec

from actors.environment import ControllerEnvironment
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.net import rpc
from flurm.node.output_file import FOREIGN_LINK
from flurm.node.outputs import PIECE
from protocol.auth import ANY
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.job_output import OutputPiece
from protocol.messages import ForwardData
from protocol.schema import Record
from protocol.versions import OLDEST

__all__ = ["NotToBeHad", "Probes", "Tail", "as_on_a_terminal"]

TAIL, MOST_LINES = 64 << 10, 500
FRESH_S, OF_THE_PAST_S, LOAD_FRESH_S = 0.9, 30.0, 10.0
WAITED_S = 0.5
"""So long a page waits for a new answer before it goes on with the last."""
PATIENCE_S = 10.0
OF_ONE_NODE, OF_ALL = 2, 64
"""Questions at a time."""
MOST_QUESTIONS = 60
"""For the end of one file."""
MOST_KEPT = 256
_SEQUENCES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[()][0-9A-Z]|[@-_])")
_IN_WORDS = {
    errno.ENOENT: "The output file does not exist.",
    errno.ELOOP: f"The output file is not shown: {FOREIGN_LINK}.",
    errno.EPERM: (
        "Only the job's owner may read this file: it is private, and FLURM cannot verify that the job wrote it."
    ),
    errno.ESPIPE: "The output goes to a pipe or device, so it cannot be displayed.",
    Errno.ESLURM_INVALID_JOB_ID: "Node {node} has no record of this job's output.",
}


class NotToBeHad(Exception):
    """A node has not told it; the text is a sentence for the page."""


class Tail(NamedTuple):
    """The end of a file of `size` bytes, and whether that is all of it; or why there is none."""

    text: str = ""
    path: str = ""
    size: int = 0
    is_whole: bool = True
    failure: str = ""


@dataclass
class _Kept:
    value: Any = None
    good_until_s: float = 0.0
    task: asyncio.Task[None] | None = None


class _Recent:
    """The last answers to some questions; a new one is fetched when one is wanted that is no longer fresh."""

    def __init__(self) -> None:
        self._kept: OrderedDict[Hashable, _Kept] = OrderedDict()

    async def get(self, key: Hashable, fetch: Callable[[Any], Awaitable[Any]], fresh_s: float) -> Any:
        kept = self._kept.setdefault(key, _Kept())
        self._kept.move_to_end(key)
        if len(self._kept) > MOST_KEPT and (oldest := self._kept.popitem(last=False)[1].task) is not None:
            oldest.cancel()

        async def renew() -> None:
            kept.good_until_s = time.monotonic() + fresh_s
            kept.value = await fetch(kept.value)

        if (kept.task is None or kept.task.done()) and time.monotonic() >= kept.good_until_s:
            kept.task = asyncio.create_task(renew())
        if kept.task is not None:
            await asyncio.wait([kept.task], timeout=WAITED_S)
        return kept.value


class Probes:
    """For the coroutines of one event loop."""

    def __init__(self, env: ControllerEnvironment) -> None:
        self._env = env
        self._tails, self._loads = _Recent(), _Recent()
        self._threads = anyio.CapacityLimiter(OF_ALL)
        self._turns: WeakValueDictionary[str, anyio.Semaphore] = WeakValueDictionary()

    async def tail(self, job: Job, stream: str, *, for_third_party: bool = True) -> Tail:
        """The end of what a job has written, as it was a moment ago."""
        is_over = job.state.is_finished and not job.is_completing

        async def fetch(before: Tail | None) -> Tail:
            try:
                return await self._tail(job, stream, before.size if before else 0, for_third_party)
            except NotToBeHad as error:
                return (before or Tail())._replace(failure=str(error))

        key = job.id, job.submit_s, job.restarts, stream, is_over, for_third_party
        found = await self._tails.get(key, fetch, OF_THE_PAST_S if is_over else FRESH_S)
        return found or Tail(failure=f"Loading output from {job.batch_host} …")

    async def load(self, node: Node) -> Any:
        """A node's answer to a ping, with its load and free memory; None where it gives none."""

        async def fetch(before: object) -> object:
            try:
                return await self.ask(node.name, MessageType.REQUEST_PING, None)
            except NotToBeHad:
                return None

        return await self._loads.get(node.name, fetch, LOAD_FRESH_S)

    async def piece(self, job: Job, stream: str, offset: int, *, for_third_party: bool = True) -> bytes:
        """Up to PIECE bytes of a job's output. Raises NotToBeHad."""
        return (await self._read(job, stream, offset, for_third_party)).data

    async def course(self, job: Job, name: str) -> bytes:
        """What a node has noted of a job's usage; nothing where it tells none. It is asked by the controller: only
        the first node knows whose a job was that has ended."""
        node = self._env.published.cluster.nodes.get(name)
        if node is None or node.facts is None or not node.facts.is_flurm:
            return b""
        try:
            asked = ForwardData(OutputPiece(job.id, "usage", 0).address)
            return bytes(getattr(await self.ask(name, MessageType.REQUEST_FORWARD_DATA, asked), "data", b""))
        except NotToBeHad:
            return b""

    async def ask(self, name: str, msg_type: int, record: Record | None, job: Job | None = None) -> Any:
        """A node's answer, to the controller or to the owner of a job. Raises NotToBeHad."""
        env, signer = self._env, self._env.authority.signer
        if (node := env.published.cluster.nodes.get(name)) is None or node.facts is None:
            raise NotToBeHad(f"Node {name} is not registered.")
        if job is not None:
            signer = msgspec.structs.replace(signer, uid=job.spec.user_id, gid=job.spec.group_id)
        address, version = (node.address or node.hostname or name, node.port), node.facts.protocol_version or OLDEST

        def call() -> rpc.Answer:
            return env.call_node(
                address, msg_type, record, version=version, signer=signer, restrict_uid=env.node_uids.get(name, ANY),
                timeout_s=PATIENCE_S, limit=2 * PIECE,
            )  # fmt: skip

        try:
            async with self._turns.setdefault(name, anyio.Semaphore(OF_ONE_NODE)):
                body = (await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._threads)).body
        except (rpc.Unreachable, ProtocolError):
            raise NotToBeHad(f"Node {name} is not responding.") from None
        if number := Errno.SLURM_UNEXPECTED_MSG_ERROR if body is None else getattr(body, "return_code", 0):
            raise NotToBeHad(
                _IN_WORDS.get(number, "Node {node} returned an error: {text}.").format(
                    node=name, text=errno_text(number)
                )
            )
        return body

    async def _read(self, job: Job, stream: str, offset: int, for_third_party: bool) -> ForwardData:
        name = job.batch_host or ""
        node = self._env.published.cluster.nodes.get(name)
        if node is not None and node.facts is not None and not node.facts.is_flurm:
            raise NotToBeHad(
                f"Node {name} runs Slurm's slurmd, which cannot serve job output. Read the file on the node."
            )
        asked = ForwardData(OutputPiece(job.id, stream, offset, for_third_party).address)
        answer = await self.ask(name, MessageType.REQUEST_FORWARD_DATA, asked, job)
        if not isinstance(answer, ForwardData):
            raise NotToBeHad(f"Node {name} does not support reading job output.")
        return answer

    async def _tail(self, job: Job, stream: str, size: int, for_third_party: bool) -> Tail:
        """A node tells no file's size. A piece that is not full ends where the file does: it is looked for from where
        that was last, in leaps that grow until one is too long, and then by halves."""
        low, high, offset, leap = 0, None, max(0, size - TAIL), PIECE
        for _ in range(MOST_QUESTIONS):
            answer = await self._read(job, stream, offset, for_third_party)
            if len(answer.data) == PIECE:
                low = offset + PIECE - TAIL
                high = None if high is not None and low >= high else high  # it has grown meanwhile
            elif answer.data or offset <= low:
                break
            else:
                high = offset
            offset = low + leap - PIECE if high is None else low if high - low < PIECE else (low + high) // 2
            leap *= 8
        else:
            raise NotToBeHad("The output file is growing faster than it can be read.")
        size = offset + len(answer.data)
        data = answer.data
        if offset and len(data) < TAIL:
            data = (await self._read(job, stream, max(0, size - TAIL), for_third_party)).data[: min(size, TAIL)]
        lines = as_on_a_terminal(data[-TAIL:].decode(errors="replace"))
        shown = lines[size > TAIL and len(lines) > 1 :][-MOST_LINES:]
        path = posixpath.join(job.script.work_dir or "", answer.address or "")
        return Tail("\n".join(shown), path, size, size <= TAIL and len(shown) == len(lines))


def as_on_a_terminal(text: str) -> list[str]:
    """The lines of a program's output without colours; of one that was written over, as progress bars do, the last."""
    lines = _SEQUENCES.sub("", text).removesuffix("\n").split("\n") if text else []
    return [line.rstrip("\r").rpartition("\r")[2] for line in lines]
