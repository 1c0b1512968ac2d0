"""The second copy of a job's output, which another node holds (`flurm.node.copies.output_store`)."""

import errno
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from flurm.client.output.parts import Part
from flurm.trees.calls import CopyError, decode_reply
from flurm.trees.messages import encode
from flurm.util.terminal_text import pluralize
from protocol.extensions import CopiedOutput
from protocol.job_copies import OutputChunk, OutputHeader, ReadOutput

AskHolder = Callable[[str, CopiedOutput], bytes | None]
"""A function that sends a request to the named node, and returns the data of its reply, if any."""


class OutputCopy(NamedTuple):
    """The copy of an output file on a holder."""

    holder: str
    header: OutputHeader

    def describe(self) -> str:
        """Say where the copy is and how old."""
        state = "after the run had ended" if self.header.is_final else "while the job was running"
        return f"the copy on {self.holder}, made {describe_age(self.header.updated_s)} {state}"


def describe_age(time_s: float) -> str:
    """Say how long ago a time was, as in "5 minutes ago"."""
    age_s = max(0, int(time.time() - time_s))
    units = (("day", 86400), ("hour", 3600), ("minute", 60))
    unit, unit_s = next((item for item in units if age_s >= 2 * item[1]), ("second", 1))
    return f"{pluralize(age_s // unit_s, unit)} ago"


def copy_request(origin: str, job_id: int, stream: str, offset: int | None) -> CopiedOutput:
    """Return the request for the header of a copy, and for the chunk at an offset unless that is None."""
    return CopiedOutput(origin, encode(ReadOutput(job_id, stream, offset)))


def read_copy(ask: AskHolder, holder: str, part: Part, offset: int | None) -> tuple[OutputCopy, bytes]:
    """Return a holder's copy of a run's file, and the chunk at an offset unless that is None. Raises OSError."""
    if reply := ask(holder, copy_request(part.host, part.job.job_id, part.stream, offset)):
        try:
            if (chunk := decode_reply(reply, OutputChunk)).header.run >= part.run:
                return OutputCopy(holder, chunk.header), chunk.data
        except CopyError as error:
            if error.number == errno.EBADMSG:
                raise OSError(errno.EBADMSG, f"its copy on {holder} is damaged") from None
    raise OSError(errno.ENOENT, "it has no copy")


def find_copy(ask: AskHolder, holders: list[str], part: Part) -> OutputCopy | None:
    """Return the newest copy of a run's file that one of these nodes has."""
    found = []
    for holder in holders:
        with suppress(OSError):
            found.append(read_copy(ask, holder, part, None)[0])
    return max(found, key=lambda copy: (copy.header.run, copy.header.is_final, copy.header.mtime_ns), default=None)
