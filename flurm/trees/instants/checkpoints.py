"""Numbered checkpoints in a listing, and whether the newest has all that the one before it has. Pure code.

A program that numbers its checkpoints writes several files for each, with gaps in which none is open. So a checkpoint
can be unfinished although each of its files is whole. A *checkpoint* here is a directory such as `checkpoint-500`, or
the files of one directory that have the same number, such as `model_5.pt` and `optimizer_5.pt`.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from flurm.trees.instants.open_files import LARGE_BYTES, has_checkpoint_suffix, has_log_suffix
from flurm.trees.listing import DIRECTORY, FILE, LOG, ORIGINAL, Entry, Verdict

SHORTER = 0.9
"""A save with less than this share of the bytes of the one before has not been finished."""
MAX_FILES, COMPARED = 100_000, 2
MAX_SPAN_NS, TAIL_NS = 300 * 10**9, 10 * 10**9
"""How far apart the files of one checkpoint can be written, and how long after its last large one."""
_COUNTER = r"(checkpoint|ckpt|chkpt|step|epoch|iter|iteration|snapshot)s?[-_=.]?[0-9]+"
_DIRECTORY = re.compile(rf"(?i)([a-z._-]*{_COUNTER}[a-z._-]*)+|[0-9]+")
_COUNTED_FILE = re.compile(rf"(?i){_COUNTER}")
_NUMBERED_FILE = re.compile(r"(?i)(model|weights|optim|optimizer)[-_=.]?[0-9]+(?![0-9]*-of-)")
_SAYS_CHECKPOINT = re.compile(r"(?i)checkpoint|ckpt|chkpt")
_INCOMPLETE_MARKER = "/checkpoint-is-incomplete.txt"
"""Hugging Face's Trainer has this file in a checkpoint while it saves on SIGTERM."""
_NUMBER = re.compile(r"[0-9]+")


def pattern_of(path: str) -> str:
    """Return what the paths of successive saves have in common: the path without the numbers in its last name."""
    parent, slash, name = path.rpartition("/")
    return parent + slash + _NUMBER.sub("#", name)


def looks_like_checkpoint(path: str) -> bool:
    """Return whether a file's own name says that it is a checkpoint."""
    return has_checkpoint_suffix(path) or bool(_SAYS_CHECKPOINT.search(path.rpartition("/")[2]))


class _Key(NamedTuple):
    parent: str
    directory: str
    numbers: tuple[str, ...]


@dataclass
class Checkpoint:
    """The entries with one number."""

    paths: set[str] = field(default_factory=set)
    """Its directory, or its files."""
    files: list[Entry] = field(default_factory=list)
    created_ns: int = 0
    has_log: bool = False

    @property
    def first_ns(self) -> int:
        """When its oldest file was last written."""
        return min((file.mtime_ns for file in self.files), default=self.created_ns)

    @property
    def last_ns(self) -> int:
        """When its newest file was last written. A deletion changes only its directory's time."""
        return max((file.mtime_ns for file in self.files), default=self.created_ns)

    @property
    def is_one_save(self) -> bool:
        """Whether it can have been written in one go, unlike the directory of a whole run."""
        return not self.has_log and self.last_ns - self.first_ns <= MAX_SPAN_NS

    @property
    def has_weights(self) -> bool:
        """Whether a name says that it is a checkpoint, and not the result of a step of a pipeline."""
        return any(map(looks_like_checkpoint, (*self.paths, *(file.path for file in self.files))))

    def list_saved(self) -> list[Entry]:
        """Return its files without those that were added later, such as the results of an evaluation."""
        end_ns = max((file.mtime_ns for file in self.files if file.size >= LARGE_BYTES), default=self.first_ns)
        return [file for file in self.files if file.mtime_ns <= end_ns + TAIL_NS]


class Checkpoints:
    """The numbered checkpoints among the entries that it is given."""

    def __init__(self) -> None:
        """Know none."""
        self._all: dict[_Key, Checkpoint] = {}
        self._count = self._other_save_ns = 0

    def add(self, entry: Entry, *, is_log: bool = False) -> None:
        """Take in the next entry of a listing."""
        is_log = is_log or entry.kind == LOG or (entry.kind == FILE and has_log_suffix(entry.path))
        key = _find_key(entry.path, is_directory=entry.kind == DIRECTORY)
        if key is None:
            if not is_log and entry.size >= LARGE_BYTES and looks_like_checkpoint(entry.path):
                self._other_save_ns = max(self._other_save_ns, entry.mtime_ns)
        elif self._count < MAX_FILES and (key.directory or not is_log):
            self._count += 1
            checkpoint = self._all.setdefault(key, Checkpoint(created_ns=entry.mtime_ns))
            checkpoint.paths.add(key.parent + key.directory if key.directory else entry.path)
            checkpoint.has_log |= is_log
            checkpoint.files += [entry] if entry.kind == FILE else []

    def find(self, path: str) -> Checkpoint | None:
        """Return the checkpoint that a file is part of, if any."""
        key = _find_key(path, is_directory=False)
        found = self._all.get(key) if key and self._count < MAX_FILES else None
        is_real = found and found.is_one_save and any(each.has_weights for each in (found, *self.list_earlier(found)))
        return found if is_real else None

    def list_earlier(self, checkpoint: Checkpoint) -> list[Checkpoint]:
        """Return the latest checkpoints of the same series before one."""
        patterns, last_ns = {*map(pattern_of, checkpoint.paths)}, checkpoint.last_ns
        series = (each for each in self._all.values() if not patterns.isdisjoint(map(pattern_of, each.paths)))
        earlier = [each for each in series if each is not checkpoint and each.files and each.last_ns <= last_ns]
        return sorted(earlier, key=lambda each: each.last_ns)[-COMPARED:]

    def is_as_large_as_before(self, checkpoint: Checkpoint) -> bool:
        """Return whether an earlier checkpoint shows that this one lacks nothing."""
        files, size = self._measure_earlier(checkpoint)
        return bool(files) and len(checkpoint.files) >= files and _add_sizes(checkpoint.files) >= size

    def is_first_of_several(self, checkpoint: Checkpoint) -> bool:
        """Return whether there is none before a checkpoint, and its program has gone on to another."""
        later = (each for each in self._all.values() if each.first_ns >= checkpoint.last_ns and each is not checkpoint)
        return not self.list_earlier(checkpoint) and any(checkpoint in self.list_earlier(each) for each in later)

    def find_unfinished(self, *, was_killed: bool, since_ns: int = 0) -> Checkpoint | None:
        """Return the last checkpoint if it is much shorter than before. After a kill, one missing file is enough."""
        newest = max(self._all.values(), key=lambda each: each.last_ns, default=None)
        if newest is None or self._count == MAX_FILES or newest.last_ns < max(since_ns, self._other_save_ns):
            return None
        is_received = any(file.is_marked(ORIGINAL) for file in newest.files)
        if is_received or not newest.is_one_save:
            return None
        if any(file.path.endswith(_INCOMPLETE_MARKER) for file in newest.files):
            return newest
        if not any(each.has_weights for each in self.list_earlier(newest)):
            return None
        files, size = self._measure_earlier(newest)
        lacks_files = len(newest.files) < files if was_killed else 2 * len(newest.files) <= files
        lacks_bytes = size >= LARGE_BYTES and _add_sizes(newest.files) < SHORTER * size
        return newest if lacks_files or lacks_bytes else None

    def judge_instant(self) -> Verdict:
        """Return the verdict on a listing that was made while its program ran, perhaps between two files of a save."""
        if (unfinished := self.find_unfinished(was_killed=True)) is None:
            return Verdict()
        return Verdict(sorted(unfinished.paths), unfinished.first_ns, is_new=True)

    def _measure_earlier(self, checkpoint: Checkpoint) -> tuple[int, int]:
        """Return the fewest files and bytes that an earlier one has. Some have more, such as the best so far."""
        earlier = [each.list_saved() for each in self.list_earlier(checkpoint)]
        return min(map(len, earlier), default=0), min(map(_add_sizes, earlier), default=0)


def _add_sizes(files: list[Entry]) -> int:
    return sum(file.size for file in files)


def _find_key(path: str, *, is_directory: bool) -> _Key | None:
    """Return the checkpoint of an entry. The innermost number counts, because the name of a run may have one too."""
    if not _NUMBER.search(path):
        return None
    names = path.split("/")
    file_name = "" if is_directory else names[-1]
    counted = [index for index, name in enumerate(names[: None if is_directory else -1]) if _DIRECTORY.fullmatch(name)]
    if _COUNTED_FILE.search(file_name) or (_NUMBERED_FILE.search(file_name) and not counted):
        counted.append(len(names) - 1)
    if not counted:
        return None
    # DeepSpeed writes checkpoint-5/global_step5, which is one checkpoint.
    inner = {*map(int, _NUMBER.findall(names[counted[-1]]))}
    index = next(index for index in counted if inner.intersection(map(int, _NUMBER.findall(names[index]))))
    parent = "".join(f"{name}/" for name in names[:index])
    if file_name and index == len(names) - 1:
        return _Key(parent, "", tuple(_NUMBER.findall(file_name)))
    return _Key(parent, names[index], ())
