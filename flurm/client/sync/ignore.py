"""The rules of `.gitignore` and `.flurmignore` files, whose patterns pathspec translates.

As in git, the last matching pattern of the innermost file decides, and nothing inside an ignored directory is examined.
Any `.flurmignore` takes precedence over all of git's files, so it can also bring back what they ignore.
"""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

from flurm.client.errors import CommandError
from flurm.util.file_copy.pages import TEMP_PREFIX

GIT_FILE, FLURM_FILE = ".gitignore", ".flurmignore"
MAX_FILE_BYTES = 1 << 20
_DEFAULT_PATTERNS = (".git", ".hg", ".svn", f"{TEMP_PREFIX}*")
_GROUP_NAME = re.compile(r"(?<=\()\?P<\w+>")


class _Pattern(NamedTuple):
    regex: re.Pattern[str]
    ignores: bool
    is_anchored: bool
    is_for_directories: bool

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether the pattern matches the path itself. pathspec's also match everything below a directory."""
        if self.is_for_directories and not is_directory:
            return False
        subject = (path if self.is_anchored else path.rpartition("/")[2]) + "/" * self.is_for_directories
        match = self.regex.search(subject)
        return match is not None and (match.lastgroup is None or match.end() == len(subject))


class _RuleFile:
    """The patterns of one file, which apply to the paths below `directory`."""

    def __init__(self, directory: str, lines: Iterable[str]) -> None:
        self._prefix_length = len(directory.rstrip("/")) + 1
        self._patterns = [pattern for line in lines if (pattern := _parse_line(line))][::-1]
        sources = (_GROUP_NAME.sub("?:", pattern.regex.pattern) for pattern in self._patterns)
        self._any = re.compile("|".join(sources))  # Most paths match nothing, which one search finds out much sooner.

    def decide(self, path: str, is_directory: bool) -> bool | None:
        """Return whether an absolute path is ignored, or None if no pattern matches it."""
        path = path[self._prefix_length :]
        if not self._any.search(path + "/" * is_directory):
            return None
        return next((item.ignores for item in self._patterns if item.matches(path, is_directory)), None)


class IgnoreRules(NamedTuple):
    """The rule files that apply in one directory, innermost first."""

    flurm_files: tuple[_RuleFile, ...]
    git_files: tuple[_RuleFile, ...]

    @classmethod
    def above(cls, root: Path) -> IgnoreRules:
        """Return the rules that a directory inherits from the git repository around it. Raises CommandError."""
        # The hidden files of a home directory hold keys and tokens.
        is_home = str(root) == os.path.realpath(os.path.expanduser("~"))  # noqa: PTH111
        defaults = cls((), (_RuleFile(str(root), [*_DEFAULT_PATTERNS, *["/.*"] * is_home]),))
        top = next((path for path in (root, *root.parents) if os.path.lexists(path / ".git")), None)
        if top is None:
            return defaults
        rules, directory = cls((), _read_rules(str(top), ".git/info/exclude")), top
        for name in root.relative_to(top).parts:
            rules, directory = rules.entering(str(directory)), directory / name
            if rules.ignores(str(directory), is_directory=True):
                return defaults  # The directory is not part of that repository, which may be one of dotfiles.
        return cls(rules.flurm_files, rules.git_files + defaults.git_files)

    def entering(self, directory: str) -> IgnoreRules:
        """Return these rules with those of a directory's own files. Raises CommandError."""
        return IgnoreRules(
            _read_rules(directory, FLURM_FILE) + self.flurm_files, _read_rules(directory, GIT_FILE) + self.git_files
        )

    def ignores(self, path: str, is_directory: bool) -> bool:
        """Return whether the entry at an absolute path is left out."""
        for file in self.flurm_files + self.git_files:
            if (decision := file.decide(path, is_directory)) is not None:
                return decision
        return False


def _read_rules(directory: str, name: str) -> tuple[_RuleFile, ...]:
    path = Path(directory, name)
    try:
        if not path.is_file():
            return ()
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise CommandError(f"--sync: cannot read {path}: {error.strerror}") from None
    if len(data) > MAX_FILE_BYTES:
        raise CommandError(f"--sync: {path} is larger than {MAX_FILE_BYTES >> 20} MiB")
    # PowerShell's `>` writes UTF-16. A file that is silently misread would upload what its author meant to keep back.
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = data.decode("utf-16", "replace") if is_utf16 else os.fsdecode(data.removeprefix(codecs.BOM_UTF8))
    if "\0" in text:
        raise CommandError(f"--sync: {path} contains NUL bytes; save it as UTF-8")
    return (_RuleFile(directory, re.split("\r\n?|\n", text)),)


def _parse_line(line: str) -> _Pattern | None:
    """Return a line's pattern. Like git, this skips a malformed one."""
    try:
        source, ignores = GitIgnoreSpecPattern.pattern_to_regex(line)
        if source is None or ignores is None:
            return None
        regex = re.compile(source)
    except (ValueError, re.error):
        return None
    text = line.rstrip()
    return _Pattern(regex, ignores, "/" in text.rstrip("/"), text.endswith("/"))
