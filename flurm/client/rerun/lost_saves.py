"""Finds the saves that a continuation would miss, because it has another ID and another directory than its job.

A program loses its save if the save is named after the job's ID, or if an index file names it by its absolute path.
FLURM cannot know what a program will open, so these functions judge by names and by text. They only decide whether
`flurm continue` asks for --force. A file counts as a save unless its name says that it is something else.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import PurePosixPath
from typing import NamedTuple

from flurm.trees.listing import DIRECTORY, Entry, is_within
from protocol.job_inputs import FIRST_JOB_VARIABLE

MAX_INDEX_FILES, MAX_INDEX_BYTES = 48, 6 << 20
"""How many of a job's files are read, and their total size."""
MAX_SMALL_FILE_BYTES, MAX_STATE_FILE_BYTES = 64 << 10, 4 << 20
"""The size of an index file. One like trainer_state.json also has the history of the run, and may be larger."""
MAX_LINE_CHARS, MAX_PATHS_PER_FILE = 1024, 200

_WEIGHTS_SUFFIXES = {".bin", ".ckpt", ".distcp", ".h5", ".keras", ".npy", ".npz", ".pkl", ".pt", ".pth", ".safetensors"}
_TEXT_SUFFIXES = {"", ".cfg", ".ini", ".json", ".toml", ".txt", ".yaml", ".yml"}
_OTHER_SUFFIXES = {
    *(".csv", ".err", ".jsonl", ".log", ".out", ".stderr", ".stdout", ".tsv"),
    *(".gif", ".html", ".jpeg", ".jpg", ".md", ".mp4", ".pdf", ".png", ".svg", ".wav"),
    *(".ipynb", ".lock", ".pid", ".py", ".pyc", ".sh"),
}
_TRACKER_DIRECTORIES = {".aim", ".hydra", ".neptune", "mlruns", "wandb"}
_LOG_WORDS = {"log", "logs", "stderr", "stdout", "tfevents"}
_SETTINGS_WORDS = {"args", "arguments", "cfg", "cmd", "command", "config", "env", "flags", "hparams", "opt", "options"}
_RESULT_WORDS = {"eval", "metrics", "predictions", "preds", "report", "result", "results", "scores"}
_POINTER_WORDS = {"best", "last", "latest", "newest"}
_INDEX_WORDS = {*_POINTER_WORDS, "checkpoint", "checkpoints", "ckpt", "index", "resume", "state"}

_ONE_SAVE = re.compile(
    r"""(?:checkpoint|ckpt|epoch|global_step|iter|iteration|step)[-_=]?[0-9]+.*
      | (?:(?:checkpoint|ckpt)[-_])?(?:best|last|latest)""",
    re.VERBOSE | re.IGNORECASE,
)
"""The name of a directory that is one save."""
_NUMBERS = re.compile(
    r"""[0-9]{4}-[0-9]{2}-[0-9]{2} | [0-9]{2}([-:])[0-9]{2}\1[0-9]{2}(?![0-9])  # A date or a time
      | [0-9]+\.[0-9]+ | [0-9]e-[0-9]+ | [0-9]+[a-z]  # A hyperparameter, a size or a hash
      | (?<![a-z])(?:epoch|fold|iter|rank|seed|shard|step|v)[-_=]?[0-9]+
      | (?P<id>[0-9]+)""",
    re.VERBOSE | re.IGNORECASE,
)
"""The numbers in a name. Only those in the group `id` could be a job's ID."""
_JOB_VARIABLE, _ARRAY_VARIABLE = re.compile(r"SLURM_JOB_?ID"), re.compile(r"SLURM_ARRAY_JOB_ID")
_QUOTED, _PROSE = re.compile(r"""(["']).*?\1"""), re.compile(r"[A-Za-z]{2} [A-Za-z]{2}|[0-9]{2}:[0-9]{2}:[0-9]{2}")


class JobIds(NamedTuple):
    """The values of SLURM_JOB_ID and SLURM_ARRAY_JOB_ID (or 0) in a job, and the first job of its series."""

    job: int
    array: int
    first: int


class NamedSave(NamedTuple):
    """A file or directory that is named after a job's ID."""

    path: str
    variable: str
    """The variable that the program mentions, or "" if Lightning has chosen the name."""


class WrittenFiles:
    """The files that a job has written, by paths relative to its directory."""

    def __init__(self, entries: Iterable[Entry], outputs: Iterable[str] = ()) -> None:
        """Take the entries of a listing without the job's snapshot and inputs, and the files with its output."""
        self._entries = {entry.path: entry for entry in entries}
        # A directory without entries counts as a save, because they may be deeper than the listing.
        others = {*outputs, *(posixpath.dirname(path) for path in self._entries)}
        self._saves = {path: entry for path, entry in self._entries.items() if path not in others and may_be_save(path)}

    def list_index_files(self) -> list[str]:
        """Return the files that may name a save, with the likeliest first and as many as may be read."""
        candidates = [entry for entry in self._saves.values() if _may_be_index(entry)]
        candidates.sort(key=lambda entry: (_has_word(entry.path, _INDEX_WORDS), entry.mtime_ns), reverse=True)
        chosen, room = list[str](), MAX_INDEX_BYTES
        for entry in candidates:
            if len(chosen) < MAX_INDEX_FILES and entry.size <= room:
                chosen.append(entry.path)
                room -= entry.size
        return chosen

    def find_save_in_index(self, path: str, content: bytes, directory_name: str) -> str | None:
        """Return a save that a file names by a path through the job's directory, or None."""
        if b"\0" in content:
            return None
        text = content.decode(errors="surrogateescape").replace("\\/", "/")
        for before, targets in _find_paths(text, directory_name):
            # A log can have any name, as after `| tee train.txt`.
            if _PROSE.search(_QUOTED.sub("", before)) and not _has_word(path, _INDEX_WORDS):
                continue
            key = re.split(r"[,{]", before)[-1]
            is_pointer = _has_word(path, _POINTER_WORDS) or not _POINTER_WORDS.isdisjoint(_split_words(key))
            for target in targets:
                if target != path and self._is_save(target, is_pointed_at=is_pointer):
                    return target
        return None

    def find_save_named_after_id(self, ids: JobIds, command: str, read_code: Callable[[], str]) -> NamedSave | None:
        """Return a save that only a job with this ID would find, or None. The code is read only if that is in doubt."""
        named = {number: self._list_named_after(number, ids, command) for number in {ids.job, ids.array} - {0}}
        if not any(named.values()):
            return None
        program = f"{command}\n{read_code()}"
        if FIRST_JOB_VARIABLE in program:  # That one stays the same.
            named.pop(ids.first, None)
        for number, variable in ((ids.job, _JOB_VARIABLE), (ids.array, _ARRAY_VARIABLE)):
            mention = variable.search(program)
            for path in named.get(number, ()):
                if number == ids.job and self._is_lightning_run(path, number):
                    if self._is_missed_by_lightning(path, program):
                        return NamedSave(path, mention[0] if mention else "")
                elif mention:
                    return NamedSave(path, mention[0])
        return None

    def _list_saves_in(self, path: str) -> list[Entry]:
        return [entry for entry in self._saves.values() if is_within(entry.path, path)]

    def _is_save(self, target: str, *, is_pointed_at: bool) -> bool:
        """Return whether a path is one save, as opposed to the directory into which a program writes them all."""
        if (entry := self._entries.get(target)) is None:  # TensorFlow names what a save's files begin with.
            return any(path.startswith(f"{target}.") for path in self._saves)
        if entry.kind != DIRECTORY:
            return target in self._saves
        is_single = is_pointed_at or _ONE_SAVE.fullmatch(posixpath.basename(target))
        return bool(is_single and self._list_saves_in(target))

    def _list_named_after(self, number: int, ids: JobIds, command: str) -> list[str]:
        """Return the saves, and the directories with saves, in whose names a number may be the job's ID."""
        series = defaultdict[tuple[str, str, str], dict[int, str]](dict)
        for path in self._entries:
            parent, name = posixpath.split(path)
            for match in _NUMBERS.finditer(name):
                if match["id"] and str(value := int(match["id"])) == match["id"]:
                    series[parent, name[: match.start()], name[match.end() :]][value] = path
        # Names that differ only in the number count something, unless the earlier jobs of the series left the others.
        named = (paths[number] for paths in series.values() if ids.first <= min(paths) and max(paths) == number)
        with_saves = {str(outer) for path in self._saves for outer in (path, *PurePosixPath(path).parents)}
        return [path for path in named if path in with_saves and not _is_spelled_out(path, command)]

    def _is_lightning_run(self, path: str, job_id: int) -> bool:
        """Return whether a directory has checkpoints, and the name that Lightning's default logger gives it."""
        is_named = posixpath.basename(path) == f"version_{job_id}"
        return is_named and any(".ckpt" in entry.path for entry in self._list_saves_in(path))

    def _is_missed_by_lightning(self, directory: str, program: str) -> bool:
        if "version_*" in program:  # It searches all runs.
            return False
        newest_ns = max(entry.mtime_ns for entry in self._list_saves_in(directory))
        # On its warning signal, Lightning saves in its root directory, and any job resumes from there.
        signalled = (entry for entry in self._saves.values() if posixpath.basename(entry.path).startswith("hpc_ckpt_"))
        return not any(entry.mtime_ns >= newest_ns and not is_within(entry.path, directory) for entry in signalled)


def may_be_save(path: str) -> bool:
    """Return False for a log, a result, a record of the settings or code, and True for anything else."""
    parts = PurePosixPath(path.lower())
    if parts.suffix in _WEIGHTS_SUFFIXES:  # Many projects keep their checkpoints below logs/.
        return True
    if (
        parts.suffix in _OTHER_SUFFIXES
        or _has_word(path, _LOG_WORDS)
        or not _TRACKER_DIRECTORIES.isdisjoint(parts.parts)
    ):
        return False
    if parts.suffix not in _TEXT_SUFFIXES:
        return True
    if _has_word(path, _SETTINGS_WORDS | _RESULT_WORDS):
        return False
    is_among_logs = parts.suffix in ("", ".txt") and not _LOG_WORDS.isdisjoint(parts.parts)
    return _has_word(path, _INDEX_WORDS) or not is_among_logs


def _may_be_index(entry: Entry) -> bool:
    suffix = PurePosixPath(entry.path.lower()).suffix
    is_state = suffix in (".json", ".yaml", ".yml") and _has_word(entry.path, _INDEX_WORDS)
    max_bytes = MAX_STATE_FILE_BYTES if is_state else MAX_SMALL_FILE_BYTES
    return entry.has_content and suffix not in _WEIGHTS_SUFFIXES and 0 < entry.size <= max_bytes


def _find_paths(text: str, directory_name: str) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield what precedes each path through a directory on its line, and the readings of what follows the directory."""
    for match in islice(re.finditer(f"/{re.escape(directory_name)}/", text), MAX_PATHS_PER_FILE):
        line = text[max(0, match.start() - MAX_LINE_CHARS) : match.start()].rpartition("\n")[2]
        rest = re.split(r"""["'\r\n]""", text[match.end() : match.end() + MAX_LINE_CHARS])[0].strip()
        readings = rest, re.split(r"[\s,;\]}]", rest)[0]  # An unquoted path may or may not have spaces.
        before = line[: max(map(line.rfind, " \t\"'=")) + 1]
        yield before, [posixpath.normpath(reading.lstrip("/")) for reading in readings]


def _is_spelled_out(path: str, command: str) -> bool:
    """Return whether a command has the name with the old ID in it, so that it needs no variable to find it."""
    name = posixpath.basename(path)
    text = path if name.isdecimal() else name  # A bare number in a command could be anything.
    return not text.isdecimal() and bool(re.search(rf"(?<![\w.-]){re.escape(text)}(?![\w-])", command))


def _split_words(text: str) -> list[str]:
    return re.findall(r"[a-z]+", text.lower())


def _has_word(path: str, words: set[str]) -> bool:
    return not words.isdisjoint(_split_words(posixpath.basename(path)))
