"""Text for a terminal: plurals, aligned columns, and the sanitizing of what another user has supplied.

Job names, comments and reasons can contain control characters that hide or forge lines or change the window title.
Slurm's commands print them unchanged. On a terminal, FLURM's commands print a question mark instead, as ls does.
"""

from collections.abc import Sequence

from flurm.util.lazy_pattern import lazy_pattern

_CONTROL_CHARACTERS = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069"
_UNSAFE_IN_TEXT = lazy_pattern(f"[{_CONTROL_CHARACTERS}]")
_UNSAFE_IN_LINE = lazy_pattern(rf"[\t\n{_CONTROL_CHARACTERS}]")


def sanitize_text(text: str, *, multiline: bool = False) -> str:
    """Replace control characters with "?". With `multiline`, keep newlines and tabs."""
    return text if text.isprintable() else (_UNSAFE_IN_TEXT if multiline else _UNSAFE_IN_LINE).sub("?", text)


def align_columns(rows: Sequence[Sequence[str]]) -> str:
    """Format rows of equal length as lines of left-aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def inflect(noun: str, count: int) -> str:
    """Return the singular or the regular plural of a noun, whichever suits the count."""
    return noun if count == 1 else f"{noun}s"


def pluralize(count: int, noun: str) -> str:
    """Format a count with its noun, such as `1 node` or `2 nodes`."""
    return f"{count} {inflect(noun, count)}"
