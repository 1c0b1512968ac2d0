"""The syntax of `--data` and `--from`, and the version of a data set that a name stands for."""

import posixpath
import re
from collections.abc import Iterable, Sequence
from itertools import permutations
from typing import NamedTuple, Protocol

NAME_PATTERN = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}"
NAME_RULE = "a name has up to 64 letters, digits, dots, dashes and underscores, and starts with no dot or dash"
MAX_INPUTS, MAX_PATH_CHARS, MAX_SOURCE_TASKS = 32, 1024, 1000
FIRST_JOB_VARIABLE = "FLURM_FIRST_JOB_ID"
NOW_ADVICE = "--now takes its files as they are"
NOT_STARTED = "has not started, so --now finds no files"
VERSIONS_PREFIX, IDS_PREFIX = "_FLURM_VERSIONS=", "_FLURM_VERSION_IDS="
"""The starts of the `spank_job_env` entries with the data sets of the job that is being submitted again."""
INSTANT_ENTRY = "_FLURM_HAD_INSTANT=1"
"""The `spank_job_env` entry of a job that is being submitted again, if it got an instant of another job's files."""


class DataRef(NamedTuple):
    """A data set as a user names it: `[OWNER/]NAME[@VERSION]`, and for --data also `:TARGET`."""

    owner: str
    name: str
    number: int = 0
    target: str = ""

    def __str__(self) -> str:
        """Return the text that `parse_data_option` reads."""
        name = f"{self.owner}/{self.name}" if self.owner else self.name
        version = f"{name}@{self.number}" if self.number else name
        return f"{version}:{self.target}" if self.target else version

    @property
    def place(self) -> str:
        """Where the data set appears in a job's working directory."""
        return self.target or self.name


class JobPath(NamedTuple):
    """A file or directory below the working directory of a job, an array task, or each task of an array."""

    job: str
    path: str
    target: str = ""
    needs_success: bool = True
    """False with --now, which applies to all of a job's --from and is not part of the text."""

    def __str__(self) -> str:
        """Return the text that `parse_job_path` reads."""
        paths = (path.replace(":", "\\:") for path in (self.path, self.target) if path)
        return ":".join((self.job, *paths))

    @property
    def place(self) -> str:
        """Where the files appear in the new job's working directory."""
        return self.target or self.path


class Continuation(NamedTuple):
    """The job whose files a job starts with, and the first of their series. For arrays, this holds task by task."""

    job_id: int
    first_job_id: int


class _Version(Protocol):
    @property
    def owner(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def number(self) -> int: ...


def parse_data_ref(text: str) -> DataRef:
    """Parse the name of a data set. Raises ValueError."""
    if not (match := re.fullmatch(rf"(?:(\w[\w.@$\\-]{{0,255}})/)?({NAME_PATTERN})(?:@([1-9][0-9]{{0,8}}))?", text)):
        raise ValueError(f"expected a data set as NAME, OWNER/NAME or NAME@VERSION; {NAME_RULE}")
    return DataRef(match[1] or "", match[2], int(match[3] or 0))


def parse_job_path(text: str) -> JobPath:
    r"""Parse `JOB:PATH[:TARGET]`, in whose paths `\:` is a colon. Raises ValueError."""
    job, *paths = (part.replace("\\:", ":") for part in re.split(r"(?<!\\):", text))
    if not re.fullmatch(r"[1-9][0-9]{0,8}(?:_(?:0|[1-9][0-9]{0,8}))?", job) or len(paths) not in (1, 2):
        raise ValueError("expected JOB:PATH or JOB:PATH:TARGET, as in 7:tokens or 7_3:out/model.pt:best.pt")
    return JobPath(job, _parse_path(paths[0], "PATH"), _parse_path(paths[1], "TARGET") if paths[1:] else "")


def _parse_path(text: str, role: str) -> str:
    path = posixpath.normpath(text)
    if path.partition("/")[0] in ("", ".", "..") or path.startswith(".flurm-"):
        raise ValueError(f"{role} must name a file or directory inside the job's working directory")
    if len(path) > MAX_PATH_CHARS or not path.isprintable() or re.search(r"[*?\[]|\\$", path):
        raise ValueError(f"{role} must have at most {MAX_PATH_CHARS} printable characters, and no wildcards")
    return path


def parse_data_option(value: object) -> tuple[DataRef, ...]:
    """Parse the value of --data, which may list several. Raises ValueError."""
    parts = (text.partition(":") for text in str(value).split(","))
    return tuple(
        parse_data_ref(name)._replace(target=_parse_path(target, "TARGET") if colon else "")
        for name, colon, target in parts
    )


def parse_continuation(value: object) -> Continuation:
    """Parse the two job IDs that `flurm continue` sends. Raises ValueError."""
    if not (match := re.fullmatch("([1-9][0-9]{0,8}),([1-9][0-9]{0,8})", str(value))):
        raise ValueError("only `flurm continue` sets it")
    return Continuation(int(match[1]), int(match[2]))


def parse_from_option(value: object) -> tuple[JobPath, ...]:
    """Parse the value of --from. Only a comma before another `JOB:` separates two. Raises ValueError."""
    return tuple(map(parse_job_path, re.split(r",(?=[0-9_]+:)", str(value))))


def pinned_versions(spank_job_env: Iterable[str | None]) -> dict[DataRef, str]:
    """Return the versions that an earlier job had, with their IDs. Release 0.4.0 recorded none. Raises ValueError."""
    values = dict(entry.partition("=")[::2] for entry in spank_job_env if entry)
    if not (names := values.get(VERSIONS_PREFIX[:-1])):
        return {}
    refs, ids = parse_data_option(names), values.get(IDS_PREFIX[:-1], "").split(",")
    return dict(zip(refs, [*ids, *[""] * len(refs)], strict=False))


def pin_version(ref: DataRef, earlier: Iterable[DataRef]) -> DataRef:
    """Return the version that the earlier job had, unless `ref` names another version or data set."""
    named = (old for old in earlier if old.name == ref.name and ref.owner in ("", old.owner))
    # If the job had several versions, the one without a number was the current one.
    pinned = max((old for old in named if ref.number in (0, old.number)), key=lambda old: old.number, default=ref)
    return pinned._replace(target=ref.target)


def describe_lost_version(ref: DataRef) -> str:
    """Say why a job cannot be submitted again."""
    place = f":{ref.target}" if ref.target else ""
    return (
        f"the job had the data set {ref._replace(target='')}, which has been removed or is no longer shared; "
        f"to use other data, rerun it with --data {ref.name}@VERSION{place} (see `flurm data list`)"
    )


def input_paths(data: Sequence[DataRef], files: Sequence[JobPath]) -> list[str]:
    """Return where a job's inputs appear. Raises ValueError if there are too many, or one would hide another."""
    paths = [*(ref.place for ref in data), *(item.place for item in files)]
    if len(paths) > MAX_INPUTS:
        raise ValueError(f"a job can have {MAX_INPUTS} inputs (--data and --from), not {len(paths)}")
    for outer, inner in permutations(paths, 2):
        if f"{inner}/".startswith(f"{outer}/"):
            raise ValueError(f"two inputs (--data or --from) would both be at {outer} in the job's directory")
    return paths


def choose_version[V: _Version](visible: Iterable[V], ref: DataRef, user: str) -> V:
    """Return the version that a user means. The user's own data set hides shared ones. Raises ValueError."""
    named = [each for each in visible if each.name == ref.name and ref.owner in ("", each.owner)]
    # An own upload that is incomplete must not give way to someone else's files.
    named = [each for each in named if each.owner == user] or named
    if len(owners := sorted({each.owner for each in named})) > 1:
        choices = " or ".join(str(ref._replace(owner=owner)) for owner in owners)
        raise ValueError(f"several users share a data set named {ref.name}; write {choices}")
    if matching := [each for each in named if each.number and ref.number in (0, each.number)]:
        return max(matching, key=lambda each: each.number)
    if named and not ref.number:
        raise ValueError(f"the upload of data set {ref} is not complete; `flurm data put` resumes it")
    raise ValueError(f"there is no data set {ref} that you may use; see `flurm data list` and `flurm data put`")
