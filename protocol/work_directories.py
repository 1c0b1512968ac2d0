"""The notes that clients, controllers and nodes exchange about the working directory of a job without a snapshot.

FLURM's commands add a `Note` to a submission. Slurm's send only a path, so the leader asks the submitting host to look
at it (`protocol.extensions.LookAtDirectory`). `flurm.core.jobs.work_directories` has the rules.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

SPANK_PREFIX = "FLURM_WORK_DIR="
LOOK_TIMEOUT_S = 2
"""How long a host's file system may take to show a directory."""
MAX_PATH_CHARS, MAX_WORDS, MAX_HOMES = 4096, 64, 16
REFUSAL_TEXT = "the job can run only where its working directory is"
"""The start of the message with which a job is refused. A client that can take a snapshot looks for it."""
_NOTE = re.compile(r"(any|here|sync) ([!-~]{0,255}) ([0-9a-f:]{0,160})")
_SHELL_WORD = re.compile(r""">+\s*[^\s;|&()]+|([^\s;|&()<>'"`]+)""")
_QUOTED = re.compile(r"""'([^'\n]+)'|"([^"\n]+)\"""")


class Note(NamedTuple):
    """A client's statement on its job's working directory."""

    is_needed: bool
    """False if the job may run anywhere, because the user has chosen the directory or the job needs none."""
    view: str = ""
    """The client's `flurm.portable.directory_views.View` of it."""
    host: str = ""
    """The host of the first submission, if the job is submitted again."""
    can_snapshot: bool = False
    """Whether the client answers a refusal with a snapshot."""


ANYWHERE = Note(is_needed=False)


def read_note(spank_job_env: Iterable[str | None]) -> Note | None:
    """Return the note in a job description, or None if it has no valid one."""
    texts = [entry.removeprefix(SPANK_PREFIX) for entry in spank_job_env if entry and entry.startswith(SPANK_PREFIX)]
    match = _NOTE.fullmatch(texts[-1]) if texts else None
    return Note(match[1] != "any", match[3], match[2], match[1] == "sync") if match else None


def with_note(spank_job_env: Iterable[str | None], note: Note | None) -> list[str | None]:
    """Return the entries of a job description with this note in place of any other."""
    others = [entry for entry in spank_job_env if not (entry and entry.startswith(SPANK_PREFIX))]
    if note is None:
        return others
    kind = "any" if not note.is_needed else "sync" if note.can_snapshot else "here"
    return [*others, f"{SPANK_PREFIX}{kind} {note.host} {note.view}"]


def words_of_arguments(arguments: Iterable[str | None]) -> list[str]:
    """Return the texts in a command's arguments that may be paths. An argument may itself be a shell command."""
    texts = [text for text in arguments if text]
    parts = [word for text in texts for word in _SHELL_WORD.findall(text) if word]
    values = [word.partition("=")[2] for word in (*texts, *parts)]
    modules = [name.replace(".", "/") for flag, name in pairwise(parts) if flag == "-m"]
    words = (*texts, *parts, *values, *modules, *(f"{module}.py" for module in modules))
    return [word for word in dict.fromkeys(words) if word and not word.startswith("-")]


def words_of_command(command: Iterable[str | None]) -> list[str]:
    """Like `words_of_arguments`, for a program and its arguments. A program without a slash is found in PATH."""
    program, *arguments = [*command] or [None]
    return words_of_arguments([program, *arguments] if "/" in (program or "") else arguments)


def words_of_batch_job(script: str, argv: list[str | None], std_in: str | None) -> list[str]:
    """Return the possible paths in a batch job's command line: the arguments of a script file, or a wrapped command."""
    words = words_of_arguments(argv[1:]) if argv else [*_words_of_shell_text(script)]
    return [*dict.fromkeys([*words, *([std_in] if std_in and std_in != "/dev/null" else [])])]


def _words_of_shell_text(text: str) -> Iterator[str]:
    for line in text.splitlines():
        if not line.lstrip().startswith("#"):
            yield from words_of_command(word for word in _SHELL_WORD.findall(line.removeprefix("exec ")) if word)
            yield from (single or double for single, double in _QUOTED.findall(line))
