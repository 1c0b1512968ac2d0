"""The lines that mark where each run of a retried job begins in its output, and say why there is another run."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from flurm.client.history.report import describe_cause
from flurm.client.output.parts import Part, batch_hosts, find_parts


class Mark(NamedTuple):
    """The text that introduces a run, and the offset in the file at which its output begins."""

    offset: int
    text: str


def describe_run_start(part: Part) -> str:
    """Introduce a run, as in "run 2 on gpu2 (run 1 exited with code 3)"."""
    text = f"run {part.run + 1} on {part.host}"
    if (previous := next((run for run in part.job.runs if run.number == part.run - 1), None)) is None:
        return text
    verb = "was " if previous.cause.is_interruption else ""
    return (
        f"{text} (run {part.run} {verb}{describe_cause(previous.cause, previous.exit_status, previous.failed_nodes)})"
    )


def find_marks(parts: Sequence[Part], default_offset: int | None = None) -> list[Mark]:
    """Return the marks of the retries among runs that wrote to one file, oldest first.

    A run whose start is not recorded is marked at `default_offset`, or else not at all.
    """
    marks: list[Mark] = []
    for part in parts:
        if part.run and (offset := default_offset if part.start is None else part.start) is not None:
            # A run that truncated the file has removed the output of those before it.
            marks = [*(mark for mark in marks if mark.offset <= offset), Mark(offset, describe_run_start(part))]
    return marks


def insert_marks(data: bytes, offset: int, latest: Part) -> bytes:
    """Add a line for each retry to the data that begins at `offset` in the file of a job's latest run."""
    hosts = batch_hosts(latest.job) | {latest.run: latest.host}
    parts = find_parts(latest.job, latest.stream, hosts, lambda _: None)
    # Without asking the nodes, the file is known to be shared only if a node found output there on its first run.
    is_shared = any(
        part.start and all(other.host != part.host for other in parts[:n]) for n, part in enumerate(parts) if n
    )
    marks = find_marks([part for part in parts if is_shared or part.host == latest.host])
    marked = b""
    for piece in split_at_marks(data, offset, marks):
        if isinstance(piece, Mark):
            line_end = b"\n" if marked[-1:] not in b"\n" else b""
            piece = line_end + f"--- {piece.text} ---\n".encode()
        marked += piece
    return marked


def split_at_marks(data: bytes, offset: int, marks: Sequence[Mark]) -> Iterator[bytes | Mark]:
    """Yield the pieces of the data that begins at `offset` in a file, and the marks within it or at its ends."""
    position = 0
    for mark in marks:
        if 0 <= (index := mark.offset - offset) <= len(data):
            if index > position:
                yield data[position:index]
            yield mark
            position = index
    if position < len(data):
        yield data[position:]
