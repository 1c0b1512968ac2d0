"""A range of an output file that is read incrementally, and starts over when the file is truncated."""

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from flurm.client.output.sources import News, OutputFile, SourceError
from flurm.client.output.tail import find_last_lines
from protocol.job_output import CHUNK_BYTES

OVERLAP_BYTES = 256
"""The number of bytes reread with each chunk to detect that the file was truncated, as by `echo > /dev/stderr`."""


@dataclass(frozen=True)
class Position:
    """An offset in a file, with the bytes before it if they are known."""

    offset: int = 0
    last_bytes: bytes = b""


@dataclass
class Span:
    """The output of a run that is still to be read. Without an `end`, it extends to the end of the file."""

    file: OutputFile
    position: Position
    end: int | None = None

    def read_new(self, confirm: Callable[[], None], final_errors: Container[int] = ()) -> Iterator[bytes]:
        """Yield the chunks after the position, from the start if the file was truncated. Raises SourceError.

        `confirm` is called before a change of the file takes effect, and may raise to prevent that.
        """
        while self.end is None or self.position.offset < self.end:
            offset = self.position.offset
            overlap = min(offset, OVERLAP_BYTES)
            chunk = self.file.read(offset - overlap, final_errors=final_errors).data
            if len(chunk) < overlap or not chunk[:overlap].endswith(self.position.last_bytes):
                if not self._is_truncated(chunk):
                    return
                confirm()
                self.position = Position()
                continue
            stop = len(chunk) if self.end is None else min(len(chunk), overlap + self.end - offset)
            new = chunk[overlap:stop]
            if new:
                confirm()
            self.position = Position(offset + len(new), chunk[max(0, stop - OVERLAP_BYTES) : stop])
            if new:
                yield new
            if len(chunk) < CHUNK_BYTES:
                return

    def await_new(self, wait_s: float) -> News:
        """Wait until `read_new` has something to do."""
        overlap = min(self.position.offset, OVERLAP_BYTES)
        return self.file.await_change(self.position.offset - overlap, overlap, wait_s)

    def _is_truncated(self, unexpected_chunk: bytes) -> bool:
        if self.file.may_lag:
            return False
        if unexpected_chunk:
            return True
        size = self.file.size()  # A node also serves nothing while a new run has yet to open the file.
        return size is not None and size < self.position.offset


def keep_last_lines(spans: Sequence[Span], count: int) -> list[Span]:
    """Shorten consecutive spans to their last `count` lines so far. The last span always stays."""
    kept: list[Span] = []
    for span in reversed(spans):
        if count == 0 and kept:
            break
        with suppress(SourceError):  # Reading the span reports it.
            start = span.position.offset
            end = (span.file.size() or 0) if span.end is None else span.end
            if end > start:
                offset, count = find_last_lines(span.file, start, end, count)
                span.position = Position(offset)
        kept.insert(0, span)
    return kept
