"""A command as a batch job, for `flurm run`, `flurm submit` and Python: which options it takes, what is sent."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import textwrap
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from flurm.client import busy, clusters
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.hostfiles import with_hostfiles
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.options import Given, maybe, takes
from flurm.client.sbatch.directives import from_script
from flurm.client.sbatch.environment import without_tasks
from flurm.client.sbatch.options import from_environment, gathered, settled, with_variables
from flurm.client.sbatch.request import Script, describe
from protocol.constants import MessageType
from protocol.messages import JobDescription, SubmitResponse

__all__ = ["OPTIONS", "PATHS", "described", "is_batch_script", "script_of", "submit", "unheeded_lines", "unindented"]

OPTIONS = (
    *(field.option for field in JOB_FIELDS if field.option),
    takes("cpus_per_task", "", "cpus"),
    takes("export"),
    maybe("propagate"),
)
"""Those of sbatch's that are about the job."""
PATHS = ("chdir", "input", "output", "error", "nodefile", "bbf", "container")
"""Those in which a shell would have put the home in place of `~`."""
_TO_ITSELF = (("output", "/dev/stdout"), ("error", "/dev/stderr"))
"""On a node these lead nowhere. Who says so wants to see the output, which takes the usual file."""
_OF_SBATCH_ALONE = ("test_only", "wait", "uid", "gid", "wrap")
"""What a script's lines may say, and is not done here."""
_PLAIN_WORDS = re.compile(r"""(?:[\w \t./=:,@%+~-]|'[^']*'|"[^"`$\\]*")+""")
"""A line that is one command, and nothing more."""
_OF_THE_SHELL = re.compile(
    r"[.:[]|alias|builtin|cd|command|declare|echo|eval|exec|exit|export|false|hash|kill|printf|pwd|read|set|source"
    r"|test|time|times|trap|true|type|ulimit|umask|unset|wait|\w+=.*",
    re.DOTALL,
)


def script_of(command: Sequence[str], *, is_line: bool) -> Script:
    """The script that runs a program with its arguments, or the line for the shell that is the one word."""
    line = command[0] if is_line else shlex.join(command)
    first = line.split()[0] if is_line else command[0]
    if _is_a_program(first) and (not is_line or _PLAIN_WORDS.fullmatch(line)):
        line = f"exec {line}"  # the shell would die of a signal that the program handles, and the job with it
    return Script(f"#!/bin/sh\n{line}\n", Path(first).name, [])


def is_batch_script(word: str) -> bool:
    """Return whether a word names a script file that the shell could not run as a command."""
    if not _is_a_program(word) or shutil.which(word):
        return False
    with contextlib.suppress(OSError, ValueError):
        if Path(word).is_file():
            with Path(word).open("rb") as file:
                head = file.read(4096)
            return head.startswith(b"#!") or b"#SBATCH" in head
    return False


def unheeded_lines(command: Sequence[str]) -> str | None:
    """The file with #SBATCH lines that a command runs, by itself or with a shell."""
    first, *rest = command[0].split() if len(command) == 1 else command
    path = rest[0] if rest and Path(first).name in ("sh", "bash") else first
    with contextlib.suppress(OSError, ValueError):
        if Path(path).is_file():
            with Path(path).open("rb") as file:
                head = file.read(4096)
            return path if head.startswith(b"#!") and b"\n#SBATCH" in head else None
    return None


def unindented(text: str) -> str:
    """A script in triple quotes, or copied from a manual, may be indented, and an indented #SBATCH is a comment."""
    if text[: len(text) - len(text.lstrip())].endswith((" ", "\t")):
        text = textwrap.dedent(text)
        head = re.match(r"(?:[ \t]*(?:#.*)?\n)*", text)  # a here-document at the margin keeps all as it is
        assert head is not None
        text = re.sub(r"(?m)^[ \t]+", "", head[0]) + text[head.end() :]
    return text.lstrip()


def described(script: Script, given: Given, submit_line: str, controller: Controller) -> JobDescription:
    """The job as it is sent: what is given counts most, then SBATCH_* variables, then the script's own lines.

    Raises CommandError, UsageError.
    """
    written = from_script(script.text, script.name, dict(from_environment(os.environ)))
    weaker = with_variables(written, dict(from_environment(os.environ, OPTIONS)))
    if odd := next((name for name in _OF_SBATCH_ALONE if name in weaker), None):
        raise CommandError(f"{script.name}: --{odd.replace('_', '-')} is supported only by sbatch")
    options = with_hostfiles(settled(weaker, gathered(given)), "sbatch")
    options = {name: value for name, value in options.items() if (name, value) not in _TO_ITSELF}
    if other := clusters.first_other(options.get("clusters"), controller):
        raise CommandError(f"{script.name}: '{other}' is another cluster; use sbatch to submit to it")
    return describe(options, script, submit_line, time.time(), without_tasks(os.environ))


def submit(
    job: JobDescription, controller: Controller, say: Callable[[str], object], patience_s: float = busy.PATIENCE_S
) -> tuple[int, list[str]]:
    """The job's id, and the lines that the site has for who submits it; `say` is told where a busy controller is
    waited for. Raises Refused, CommandError."""
    answer = busy.insisting(
        lambda: controller.fetch(SubmitResponse, MessageType.REQUEST_SUBMIT_BATCH_JOB, job), say, patience_s
    )
    return answer.job_id, (answer.job_submit_user_msg or "").splitlines()


def _is_a_program(word: str) -> bool:
    """Neither one of the shell's own commands, nor a variable that is set, nor a function as `module` is."""
    return not _OF_THE_SHELL.fullmatch(word) and f"BASH_FUNC_{word}%%" not in os.environ
