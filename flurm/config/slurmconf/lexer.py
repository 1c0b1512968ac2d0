"""Splits a Slurm configuration file into logical lines, as slurmctld 22.05 and 24.11 do.

First, everything from an unescaped '#' is removed as a comment. Next, a line whose last non-blank character is a
backslash is joined with the following one. Then backslash escapes are resolved. A line "Include path" is replaced by
that file's lines, with "%c" in the path standing for the cluster name.

All disk access goes through `FileReader`, which tests replace. Errors are collected, not raised.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from flurm.config.errors import ConfigError
from flurm.core.records.name_case import ascii_lower

MAX_INCLUDE_DEPTH = 16

_INCLUDE = re.compile(r"include[ \t]+(\S+)[ \t]*$", re.IGNORECASE)
_COMMENT = re.compile(r"(?<!\\)#.*")
_CONTINUED = re.compile(r"(?<!\\)((?:\\\\)*)\\[ \t]*$")
_ESCAPED = re.compile(r"\\(.)")
_CLUSTER_NAME = re.compile(r"[ \t]*clustername[ \t]*=[ \t]*(\S+)", re.IGNORECASE)
_WILDCARD = re.compile(r"[*?[]")


class LogicalLine(msgspec.Struct, frozen=True):
    """A line of a Slurm configuration file, with comments removed and continuations joined.

    `file` and the 1-based `number` say where it starts.
    """

    file: str
    number: int
    text: str


class FileReader:
    """File system access for reading Slurm configuration files, which tests can replace."""

    def read(self, path: str) -> str:
        """Return the text of a file. Raises OSError."""
        return Path(path).read_text(encoding="utf-8-sig", errors="surrogateescape")

    def exists(self, path: str) -> bool:
        """Return whether `path` is an existing file."""
        return Path(path).is_file()

    def matching(self, pattern: str) -> list[str]:
        """Return the sorted paths that match a wildcard pattern."""
        path = Path(pattern)
        return sorted(str(match) for match in Path(path.anchor or ".").glob(str(path.relative_to(path.anchor))))


class Lexer:
    """A line reader for a Slurm configuration file and its includes that collects problems in `errors`."""

    def __init__(self, files: FileReader | None = None) -> None:
        """Prepare to read Slurm configuration files through `files`, by default from disk."""
        self.files = files or FileReader()
        self.errors: list[ConfigError] = []
        self.included: list[str] = []
        self._cluster_name = ""

    def lines(self, path: str) -> Iterator[LogicalLine]:
        """Yield a Slurm configuration file's lines, with comments, continuations and includes resolved."""
        self._main_dir = str(Path(path).parent)
        yield from self._lex_file(path, (), None)

    def lines_from_text(self, text: str, path: str) -> Iterator[LogicalLine]:
        """Yield the lines of Slurm configuration text, with comments, continuations and includes resolved.

        `text` is treated as the contents of `path`.
        """
        self._main_dir = str(Path(path).parent)
        yield from self._lex_text(text, path, (path,))

    def _lex_file(self, path: str, parents: tuple[str, ...], include_line: LogicalLine | None) -> Iterator[LogicalLine]:
        """Yield a configuration file's lines, or record an error if it is unreadable or includes itself.

        `parents` is the chain of including files. `include_line` is the Include directive, or None for the main file.
        """
        if path in parents or len(parents) >= MAX_INCLUDE_DEPTH:
            self._add_error(include_line, path, f"{path} includes itself, or includes are nested too deeply")
            return
        try:
            text = self.files.read(path)
        except OSError as error:
            self._add_error(include_line, path, f"cannot read {path}: {error.strerror}")
            return
        if parents:
            self.included.append(path)
        yield from self._lex_text(text, path, (*parents, path))

    def _lex_text(self, text: str, file: str, parents: tuple[str, ...]) -> Iterator[LogicalLine]:
        """Yield logical lines, removing comments, joining continuations and expanding includes."""
        joined, start = "", 0
        physical = text.split("\n")
        for number, raw in enumerate(physical, 1):
            start = start if joined else number
            line = _COMMENT.sub("", raw.rstrip("\r"))
            if _CONTINUED.search(line) and number < len(physical):
                joined += _CONTINUED.sub(r"\1", line)
                continue
            logical, joined = LogicalLine(file, start, _ESCAPED.sub(r"\1", joined + line)), ""
            if include := _INCLUDE.match(logical.text):
                yield from self._expand_include(include[1], logical, parents)
            elif logical.text.strip():
                self._track_cluster_name(logical.text)
                yield logical

    def _expand_include(self, raw_path: str, line: LogicalLine, parents: tuple[str, ...]) -> Iterator[LogicalLine]:
        """Yield the logical lines of the files that an Include directive names."""
        path = raw_path.replace("%c", self._cluster_name)
        # Look for a relative path next to the main file (as 24.11 does), then next to the including file (22.05).
        candidates = [str(Path(directory) / path) for directory in (self._main_dir, str(Path(line.file).parent))]
        resolved = next((candidate for candidate in candidates if self.files.exists(candidate)), candidates[0])
        paths = [resolved]
        # Wildcards include all matching files in name order. Slurm itself rejects them.
        if not self.files.exists(resolved) and _WILDCARD.search(path):
            paths = next(filter(None, map(self.files.matching, candidates)), [])
            if not paths:
                self._add_error(line, resolved, f"no file matches {path}")
        for candidate in paths:
            yield from self._lex_file(candidate, parents, line)

    def _track_cluster_name(self, text: str) -> None:
        """Remember the value of a ClusterName line, for %c in include paths."""
        if name := _CLUSTER_NAME.match(text):
            self._cluster_name = ascii_lower(name[1].strip('"'))

    def _add_error(self, line: LogicalLine | None, path: str, message: str) -> None:
        """Record an error at an Include line, or for the whole file if `line` is None."""
        if line is None:
            self.errors.append(ConfigError(message, file=path))
        else:
            self.errors.append(ConfigError(message, file=line.file, line=line.number, key="Include"))
