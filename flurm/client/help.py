"""What `--help` prints: what a command is for, and the options that it has, from its own table."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import NamedTuple

from flurm.client.options import Argument, Given, Option, UsageError, flag, parse
from flurm.client.shortened import Word

__all__ = ["ABOUT", "CONFIG_HELP", "help_text", "inquiry", "options_of", "parse_as", "spelled"]


class About(NamedTuple):
    """What a command does, what follows its options, and whether the first of that ends them."""

    summary: str
    operands: str = ""
    runs_them: bool = False
    signed_after: str = ""
    """The beginning of a command whose words may have a minus before them."""
    example: str = ""
    """The arguments of a typical call."""


ABOUT = {
    "sbatch": About(
        "Submit a batch script.", "[SCRIPT [ARGUMENTS]]", runs_them=True, example="--time=30 --cpus-per-task=2 job.sh"
    ),
    "srun": About(
        "Run parallel tasks as a step of the current job, or as a new job.",
        "COMMAND [ARGUMENTS]",
        runs_them=True,
        example="--ntasks=2 hostname",
    ),
    "salloc": About(
        "Allocate resources and hold them while a local command or shell runs.",
        "[COMMAND]",
        runs_them=True,
        example="--nodes=1 --time=30",
    ),
    "sattach": About("Attach to the input and output of a running job step.", "JOB.STEP", example="42.0"),
    "sbcast": About("Copy a file to the nodes of a job.", "SOURCE DESTINATION", example="input.dat /tmp/input.dat"),
    "squeue": About("List the jobs and steps in the queue.", example="--me"),
    "sinfo": About("List partitions and the state of their nodes.", example="--Node --long"),
    "scancel": About("Cancel or signal jobs and steps.", "[JOB...]", example="42"),
    "scontrol": About(
        "Show and change jobs, nodes, partitions and reservations.",
        "[COMMAND [WORDS]]",
        signed_after="setdebugf",
        example="show job 42",
    ),
    "sacct": About(
        "Show accounting data for current and finished jobs and steps.",
        example="--jobs=42 --format=JobID,State,Elapsed",
    ),
    "sacctmgr": About(
        "Manage accounts, users, QOS, clusters and federations.",
        "[COMMAND ENTITY [WORDS]]",
        example="add account physics",
    ),
    "sreport": About(
        "Generate usage reports from accounting data.", "[AREA REPORT [WORDS]]", example="cluster utilization"
    ),
    "sshare": About("Show fair-share values and usage by account and user.", example="--all"),
    "sprio": About("Show the priority factors of pending jobs.", example="--jobs=42"),
    "scrontab": About("List, edit or remove recurring jobs.", "[FILE]", example="-l"),
    "sstat": About("Show the resource usage of running job steps.", "[JOB[.STEP]...]", example="--jobs=42.batch"),
    "sdiag": About("Show the controller's job, scheduler and RPC statistics.", example="--all"),
    "strigger": About("Manage triggers, which run a program on a job, node or controller event.", example="--get"),
}
_INQUIRIES = {"help": "h", "usage": "", "version": "V"}
_AS_COMMANDS = (Word("help", 2), Word("version", 4))
_INQUIRY = re.compile(r"--[huv]|-\w*[huUV]")
CONFIG_HELP = "Path to flurm.toml or slurm.conf. Defaults to $FLURM_CONF, then your personal cluster, then $SLURM_CONF."


def options_of(name: str) -> tuple[Option, ...]:
    """Those of a command, which mean what they do in Slurm."""
    options: tuple[Option, ...] = import_module(f"flurm.client.{name}.command").OPTIONS
    return options


def parse_as(name: str, options: Sequence[Option], argv: Sequence[str]) -> tuple[Given, list[str]]:
    """Options and operands, told apart as this command does it. Raises UsageError."""
    return parse(name, options, argv, operands_end=ABOUT[name].runs_them, signed_after=ABOUT[name].signed_after)


def inquiry(name: str, argv: list[str], more: tuple[Option, ...] = ()) -> str | None:
    """Which of help and version is asked for anywhere among the options, of which a site has `more`: then the command
    is to do nothing else. For squeue and a few others -h is an option of their own."""
    first = next((each for each in _AS_COMMANDS if each.is_meant("".join(argv[:1]))), None)
    if first and _vocabulary_of(name):
        return first.full
    own = options_of(name) + more
    letters = {each.short for each in own if each.dest not in _INQUIRIES}
    known = own + tuple(flag(dest, "" if short in letters else short) for dest, short in _INQUIRIES.items())
    for end in range(1, len(argv) + 1):  # what is wrong behind it does not matter
        if not _INQUIRY.match(argv[end - 1]):
            continue
        with contextlib.suppress(UsageError):
            given, _ = parse_as(name, known, argv[:end])
            if found := next((dest for dest, _ in given if dest in _INQUIRIES), None):
                return "version" if found == "version" else "help"
    return None


def help_text(name: str) -> str:
    """The options of a command, one per line, shortest form first."""
    about = ABOUT[name]
    lines = [
        f"Usage: {name} [OPTIONS] {about.operands}".rstrip(),
        f"{about.summary}\n\nExample:\n  flurm {name} {about.example}\n\nOptions (same meaning as in Slurm):",
    ]
    lines += [f"  {'' if each.short else '    '}{spelled(each)}" for each in options_of(name)]
    return "\n".join(
        [*lines, "FLURM-specific options:", "      --config=FILE", f"{' ' * 10}{CONFIG_HELP}", *_commands(name)]
    )


def spelled(option: Option) -> str:
    """`-p, --partition=VALUE`."""
    value = {Argument.NONE: "", Argument.REQUIRED: "=VALUE", Argument.OPTIONAL: "[=VALUE]"}[option.argument]
    return f"{f'-{option.short[0]}, ' if option.short else ''}--{option.longs[0]}{value}"


def _vocabulary_of(name: str) -> Mapping[str, Iterable[str]]:
    """Of a program that takes commands: their words, under headings."""
    return getattr(import_module(f"flurm.client.{name}.command"), "VOCABULARY", {})


def _commands(name: str) -> Iterator[str]:
    import textwrap

    if vocabulary := _vocabulary_of(name):
        yield (
            "If no command is given, commands are read from standard input, one per line, until "
            "`exit`. # starts a comment."
        )
    for heading, words in vocabulary.items():
        yield textwrap.fill(f"{heading}: {', '.join(words)}", 100, subsequent_indent="  ")
