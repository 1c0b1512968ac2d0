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


ABOUT = {
    "sbatch": About("Submit a batch script.", "[SCRIPT [ARGUMENTS]]", runs_them=True),
    "srun": About("Run tasks as a step of this job, or of a new one.", "COMMAND [ARGUMENTS]", runs_them=True),
    "salloc": About("Have an allocation while a command or a shell runs here.", "[COMMAND]", runs_them=True),
    "sattach": About("Join the input and output of a step that runs.", "JOB.STEP"),
    "sbcast": About("Copy a file to the nodes of a job.", "SOURCE DESTINATION"),
    "squeue": About("List the jobs and steps in the queue."),
    "sinfo": About("List partitions and the state of their nodes."),
    "scancel": About("Cancel or signal jobs and steps.", "[JOB...]"),
    "scontrol": About(
        "Show and change jobs, nodes, partitions and reservations.", "[COMMAND [WORDS]]", signed_after="setdebugf"
    ),
    "sacct": About("List jobs and steps, also those that ended long ago."),
    "sacctmgr": About("List and change accounts, users, QOS, clusters, federations.", "[COMMAND ENTITY [WORDS]]"),
    "sreport": About("Report who has used how much of a cluster.", "[AREA REPORT [WORDS]]"),
    "sshare": About("List shares and usage along the tree of accounts."),
    "sprio": About("Show what the priorities of waiting jobs are made of."),
    "scrontab": About("List, edit or remove recurring jobs.", "[FILE]"),
    "sstat": About("Show what the steps of a running job have used so far.", "[JOB[.STEP]...]"),
    "sdiag": About("Show what the controller has counted of jobs, scheduling and requests."),
    "strigger": About("Have a program run when something happens to a job, a node or a controller."),
}
_INQUIRIES = {"help": "h", "usage": "", "version": "V"}
_AS_COMMANDS = (Word("help", 2), Word("version", 4))
_INQUIRY = re.compile(r"--[huv]|-\w*[huUV]")
CONFIG_HELP = "The flurm.toml or slurm.conf of the cluster; default $FLURM_CONF, your own cluster, $SLURM_CONF."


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
    lines = [f"Usage: {name} [OPTIONS] {about.operands}".rstrip(), f"{about.summary} Options as in Slurm:"]
    lines += [f"  {'' if each.short else '    '}{spelled(each)}" for each in options_of(name)]
    return "\n".join([*lines, "and FLURM's own:", "      --config=FILE", f"{' ' * 10}{CONFIG_HELP}", *_commands(name)])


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
        yield "Without a command it reads one from each line of its input, up to `exit`; # begins a comment."
    for heading, words in vocabulary.items():
        yield textwrap.fill(f"{heading}: {', '.join(words)}", 100, subsequent_indent="  ")
