"""Where in a flurm.toml each key stands, for error messages; tomllib does not tell.

A light scan: it follows table headers and the keys at the start of lines, and skips what lies inside strings and
brackets that run over several lines. Something inside an inline table or an array has the line of its key.
"""

import re
from collections.abc import Iterator

Path = tuple[str | int, ...]

_HEADER = re.compile(r"\s*(\[\[?)\s*(.+?)\s*\]\]?\s*(?:#.*)?$")
_KEY = re.compile(r"""\s*((?:[\w-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[\w-]+|"[^"]*"|'[^']*'))*)\s*=""")
_PART = re.compile(r"""[\w-]+|"[^"]*"|'[^']*'""")
_TOKEN = re.compile(r"""\"\"\"|'{3}|"(?:\\.|[^"\\])*"|'[^']*'|\#.*|[\[\]{}]""")


def locate(text: str) -> dict[Path, int]:
    """Return the line, counted from 1, of each key and table; an array of tables counts its tables from 0."""
    lines: dict[Path, int] = {}
    counts: dict[Path, int] = {}
    table: Path = ()
    for number, line in _statements(text):
        if header := _HEADER.match(line):
            table = _table(header[1] == "[[", _parts(header[2]), counts)
            lines.setdefault(table, number)
        elif key := _KEY.match(line):
            lines.setdefault(table + _parts(key[1]), number)
    return lines


def nearest_line(lines: dict[Path, int], path: Path) -> int | None:
    """Return the line of path, of the first thing within it, or of the closest thing around it."""
    if path not in lines and (within := [line for each, line in lines.items() if each[: len(path)] == path]):
        return min(within)
    while path and path not in lines:
        path = path[:-1]
    return lines.get(path)


def _parts(dotted: str) -> Path:
    return tuple(part.strip("\"'") for part in _PART.findall(dotted))


def _table(is_array: bool, parts: Path, counts: dict[Path, int]) -> Path:
    """Return the path of the table that a header opens; what belongs to an array of tables goes to its last one."""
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


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield (number, line) of the lines that begin a statement."""
    depth, quote = 0, ""
    for number, line in enumerate(text.splitlines(), 1):
        if not depth and not quote:
            yield number, line
            if _HEADER.match(line):
                continue
        depth, quote = _after(line, depth, quote)


def _after(line: str, depth: int, quote: str) -> tuple[int, str]:
    """Return the bracket depth and the open multi-line quote behind line."""
    position = 0
    while position < len(line):
        if quote:
            end = line.find(quote, position)
            if end < 0:
                return depth, quote
            position, quote = end + 3, ""
            continue
        found = _TOKEN.search(line, position)
        if found is None:
            break
        position = found.end()
        token = found[0]
        if token in ('"""', "'''"):
            quote = token
        elif token in "[{":  # noqa: S105 a piece of TOML
            depth += 1
        elif token in "]}":  # noqa: S105 a piece of TOML
            depth -= 1
    return max(depth, 0), quote
