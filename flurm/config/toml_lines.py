"""Finds the line number of each key in flurm.toml for error messages, which tomllib does not provide.

This is a light scan, not a parser. It follows table headers and keys at the start of a line, and skips multi-line
strings and brackets. Entries of an inline table or array get the line of the enclosing key.
"""

import re
from collections.abc import Iterator

from flurm.util.bounded_toml import TOKEN

Path = tuple[str | int, ...]

_HEADER = re.compile(r"""\s*+(\[\[?+)((?:[^\]"']|"(?:\\.|[^"\\])*+"|'[^']*+')++)\]\]?\s*+(?:#.*)?$""")
_KEY = re.compile(r"""\s*((?:[\w-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[\w-]+|"[^"]*"|'[^']*'))*)\s*=""")
_PART = re.compile(r"""[\w-]+|"[^"]*"|'[^']*'""")


def locate_keys(text: str) -> dict[Path, int]:
    """Return the 1-based line of each TOML key and table by path. Arrays of tables are indexed from 0."""
    lines: dict[Path, int] = {}
    counts: dict[Path, int] = {}
    table: Path = ()
    for number, line in _statement_lines(text):
        if header := _HEADER.match(line):
            table = _open_table(header[1] == "[[", _split_dotted_key(header[2]), counts)
            lines.setdefault(table, number)
        elif key := _KEY.match(line):
            lines.setdefault(table + _split_dotted_key(key[1]), number)
    return lines


def nearest_line(lines: dict[Path, int], path: Path) -> int | None:
    """Return the line of a TOML key path, else of its first descendant or closest ancestor, else None."""
    if path not in lines and (within := [line for key, line in lines.items() if key[: len(path)] == path]):
        return min(within)
    while path and path not in lines:
        path = path[:-1]
    return lines.get(path)


def _split_dotted_key(dotted: str) -> Path:
    """Split a dotted TOML key such as `a."b.c"` into its unquoted parts."""
    return tuple(part.strip("\"'") for part in _PART.findall(dotted))


def _open_table(is_array: bool, parts: Path, counts: dict[Path, int]) -> Path:
    """Return the key path of the table that a TOML header opens, updating array lengths in `counts`.

    A table nested in an array of tables belongs to the array's last element.
    """
    path: Path = ()
    for part in parts[:-1]:
        path += (part,)
        if path in counts:
            path += (counts[path] - 1,)
    path += parts[-1:]
    if not is_array:
        return path
    counts[path] = counts.get(path, 0) + 1
    return (*path, counts[path] - 1)


def _statement_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield (line number, line) for each TOML line that is not inside a multi-line string or bracket."""
    depth, number, start = 0, 1, 0
    for token in TOKEN.finditer(text + "\n"):
        if token.lastgroup == "open":
            depth += 1
        elif token.lastgroup == "close":
            depth = max(depth - 1, 0)
        elif token[0] == "\n" and not depth:
            lines = text[start : token.start()].split("\n")
            yield number, lines[0]
            number, start = number + len(lines), token.end()
