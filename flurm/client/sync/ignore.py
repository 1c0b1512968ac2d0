"""Ignore files that git does not read for us: `.flurmignore`, and `.gitignore` outside a repository.

pathspec interprets the patterns. The last one that matches, in the innermost file, decides.
"""

import contextlib
import os
import re
from collections.abc import Iterable
from pathlib import Path

from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

from flurm.client.errors import CommandError

GIT_FILE, FLURM_FILE = ".gitignore", ".flurmignore"
MAX_FILE_BYTES = 1 << 20
_GROUP_NAME = re.compile(r"(?<=\()\?P<\w+>")


class IgnoreFile:
    """The patterns of one file, which apply to the paths below its directory."""

    def __init__(self, directory: str, lines: Iterable[str]) -> None:
        self._prefix_length = len(directory.rstrip("/")) + 1
        self._patterns: list[tuple[re.Pattern[str], bool, bool]] = []
        for line in lines:
            with contextlib.suppress(ValueError, re.error):  # git skips a malformed pattern too.
                if regex := (pattern := GitIgnoreSpecPattern(line)).regex:
                    self._patterns.append((regex, line.rstrip().endswith("/"), bool(pattern.include)))
        sources = (_GROUP_NAME.sub("?:", regex.pattern) for regex, _, _ in self._patterns)
        self._any = re.compile("|".join(sources))  # Most paths match nothing, which one search finds out much sooner.

    def ignores(self, path: str, is_directory: bool) -> bool | None:
        """Return whether an absolute path is ignored, or None if no pattern matches it."""
        path = path[self._prefix_length :]
        if self._any.search(f"{path}/" if is_directory else path):
            for regex, is_for_directories, is_ignored in reversed(self._patterns):
                subject = f"{path}/" if is_directory and is_for_directories else path
                # pathspec also matches all that is below a directory, so `!src/` would bring back src/.env.
                if any(not match.lastgroup or match.end() == len(subject) for match in regex.finditer(subject)):
                    return is_ignored
        return None


def ignores(files: Iterable[IgnoreFile], path: str, is_directory: bool) -> bool | None:
    """Return the answer of the first file that has a pattern for an absolute path, or None."""
    for file in files:
        if (is_ignored := file.ignores(path, is_directory)) is not None:
            return is_ignored
    return None


def read_ignore_file(path: Path) -> tuple[IgnoreFile, ...]:
    """Return an ignore file if it exists. Raises CommandError, because a misread one would let secrets through."""
    try:
        if not path.is_file():
            return ()
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise CommandError(f"--sync: {path} is larger than {MAX_FILE_BYTES >> 20} MiB")
        text = os.fsdecode(data.decode("utf-8-sig").encode())  # Spelled as file names are, in any locale.
    except OSError as error:
        raise CommandError(f"--sync: cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError as error:
        raise CommandError(f"--sync: {path} has an invalid byte at position {error.start}; save it as UTF-8") from None
    if "\0" in text:
        raise CommandError(f"--sync: {path} contains NUL bytes; save it as UTF-8")
    return (IgnoreFile(str(path.parent), re.split("\r\n?|\n", text)),)
