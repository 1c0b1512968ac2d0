"""The choice of a snapshot's entries.

For each entry, the first of these that has an answer decides:

1. `.flurmignore`, which can also bring back what the others leave out.
2. The built-in exclusions: the data of version control, a `.venv`, and the hidden entries of the home directory.
3. The files beside a `pyproject.toml` that decide on its packages, which git is often told to ignore.
4. git in a repository, and `.gitignore` files elsewhere. A submodule or nested repository answers for its own files.

The directory is walked, because git lists no empty directories and would search those that `.flurmignore` leaves out.
Untracked entries are collected, so that git is asked about many at once.
"""

import os
from collections import defaultdict, deque
from collections.abc import Container, Iterator
from pathlib import Path
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.client.sync.git import Repository, find_top
from flurm.client.sync.ignore import FLURM_FILE, GIT_FILE, IgnoreFile, ignores, read_ignore_file
from flurm.trees.walking import TEMP_PREFIX
from flurm.util.uv_projects import PROJECT_NAME, PYTHON_PIN_NAMES
from protocol.job_directory import OWN_NAMES, SUBMISSION_NAME
from protocol.venvs import LINK_NAME, LOCK_NAME

MAX_UNTRACKED = 20_000
"""The number of untracked entries after which git is asked, even if the walk could go on."""
_VERSION_CONTROL = frozenset((".git", ".hg", ".svn"))
_UV_FILES = frozenset((LOCK_NAME, *PYTHON_PIN_NAMES))


class _Rules(NamedTuple):
    """The rules that select the entries of one directory. Ignore files are listed innermost first."""

    flurm_files: tuple[IgnoreFile, ...] = ()
    git_files: tuple[IgnoreFile, ...] = ()
    repository: Repository | None = None
    wanted: str | None = None
    """The nearest directory around this one that the user wants even if git ignores it."""


class _Candidate(NamedTuple):
    """An entry, and the rules that it passes on if it is a directory."""

    entry: os.DirEntry[str]
    rules: _Rules


def select_entries(root: Path, left_out: Container[str] = ()) -> Iterator[os.DirEntry[str]]:
    """Yield the entries below a directory that belong in its snapshot, parents first. Raises CommandError."""
    return _Walk(root, left_out).entries()


def unreadable(path: Path | str, error: OSError) -> CommandError:
    """Return the error for an entry that cannot be read."""
    return CommandError(f"--sync: cannot read {path}: {error.strerror}; list it in {FLURM_FILE} to leave it out")


class _Walk:
    def __init__(self, root: Path, left_out: Container[str]) -> None:
        self._left_out = left_out
        self._root, self._home = str(root), os.path.realpath(os.path.expanduser("~"))  # noqa: PTH111
        self._directories = deque([(self._root, _rules_above(root))])
        self._untracked: list[_Candidate] = []

    def entries(self) -> Iterator[os.DirEntry[str]]:
        while self._directories or self._untracked:
            can_go_on = self._directories and len(self._untracked) < MAX_UNTRACKED
            for entry, rules in self._visit(*self._directories.popleft()) if can_go_on else self._ask_git():
                yield entry
                if entry.is_dir(follow_symlinks=False):
                    self._directories.append((entry.path, rules))

    def _visit(self, directory: str, rules: _Rules) -> Iterator[_Candidate]:
        """Yield the entries of a directory that are selected, and note those about which git must be asked."""
        try:
            rules = _rules_inside(directory, rules)
            with os.scandir(directory) as entries:
                for entry in entries:
                    if selected := self._select(directory, entry, rules):
                        yield selected
        except OSError as error:
            raise unreadable(directory, error) from None

    def _select(self, directory: str, entry: os.DirEntry[str], rules: _Rules) -> _Candidate | None:
        name, is_directory = entry.name, entry.is_dir(follow_symlinks=False)
        is_ignored = ignores(rules.flurm_files, entry.path, is_directory)
        is_own = name in OWN_NAMES and (directory == self._root or name == SUBMISSION_NAME)
        if is_ignored or is_own or entry.path in self._left_out:
            return None
        if is_ignored is False:
            is_git_data = name == ".git"
            return _Candidate(entry, _Rules(rules.flurm_files) if is_git_data else rules._replace(wanted=entry.path))
        # The hidden files of a home directory hold keys and tokens.
        if name in _VERSION_CONTROL or name.startswith("." if directory == self._home else TEMP_PREFIX):
            return None
        if name == LINK_NAME and (entry.is_symlink() or os.path.lexists(f"{entry.path}/pyvenv.cfg")):
            return None
        if name in _UV_FILES and os.path.lexists(f"{directory}/{PROJECT_NAME}"):
            return _Candidate(entry, rules)
        if rules.repository is None:
            return None if ignores(rules.git_files, entry.path, is_directory) else _Candidate(entry, rules)
        if entry.path in rules.repository.tracked:
            return _Candidate(entry, rules)
        self._untracked.append(_Candidate(entry, rules))
        return None

    def _ask_git(self) -> Iterator[_Candidate]:
        by_repository = defaultdict[Repository, list[_Candidate]](list)
        for candidate in self._untracked:
            assert candidate.rules.repository is not None
            by_repository[candidate.rules.repository].append(candidate)
        self._untracked = []
        for repository, candidates in by_repository.items():
            ignored = repository.select_ignored(entry.path for entry, _ in candidates)
            for entry, rules in candidates:
                if entry.path not in ignored or (
                    rules.wanted and entry.path in repository.list_unignored(rules.wanted)
                ):
                    yield _Candidate(entry, rules)


def _rules_above(root: Path) -> _Rules:
    """Return the rules that a directory inherits from the repository around it."""
    if (top := find_top(root)) is None or top == root:
        return _Rules()
    repository = Repository(top, root)
    parents = (path for path in root.parents if path.is_relative_to(top))
    flurm_files = tuple(file for path in parents for file in read_ignore_file(path / FLURM_FILE))
    if repository.tracked or not repository.select_ignored([str(root)]):
        return _Rules(flurm_files, repository=repository)
    if repository.list_unignored(str(root)):
        return _Rules(flurm_files, repository=repository, wanted=str(root))
    return _Rules()  # A repository that ignores everything, such as one of dotfiles, says nothing about this directory.


def _rules_inside(directory: str, rules: _Rules) -> _Rules:
    path = Path(directory)
    flurm_files = read_ignore_file(path / FLURM_FILE) + rules.flurm_files
    if os.path.lexists(f"{directory}/.git"):
        return _Rules(flurm_files, repository=Repository(path, path))
    git_files = () if rules.repository else read_ignore_file(path / GIT_FILE) + rules.git_files
    return rules._replace(flurm_files=flurm_files, git_files=git_files)
