"""The `--help` text of each command, generated from its option table."""

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import NamedTuple

from flurm.client.abbreviations import Keyword
from flurm.client.options import Argument, Option, ParsedOptions, UsageError, flag, parse


class CommandInfo(NamedTuple):
    """A command's summary and operand syntax.

    If `runs_operands` is set, the operands are a program to run, so the first one ends option parsing.
    """

    summary: str
    operands: str = ""
    runs_operands: bool = False
    dash_operands_after: str = ""
    """The prefix of a subcommand whose operands may start with a dash."""
    example: str = ""
    """The arguments of a typical call."""


COMMAND_INFO = {
    "sbatch": CommandInfo(
        "Submit a batch script.",
        "[SCRIPT [ARGUMENTS]]",
        runs_operands=True,
        example="--time=30 --cpus-per-task=2 job.sh",
    ),
    "srun": CommandInfo(
        "Run parallel tasks as a step of the current job, or as a new job.",
        "COMMAND [ARGUMENTS]",
        runs_operands=True,
        example="--ntasks=2 hostname",
    ),
    "salloc": CommandInfo(
        "Allocate resources and hold them while a local command or shell runs.",
        "[COMMAND]",
        runs_operands=True,
        example="--nodes=1 --time=30",
    ),
    "sattach": CommandInfo("Attach to the input and output of a running job step.", "JOB.STEP", example="42.0"),
    "sbcast": CommandInfo(
        "Copy a file to the nodes of a job.", "SOURCE DESTINATION", example="input.dat /tmp/input.dat"
    ),
    "squeue": CommandInfo("List the jobs and steps in the queue.", example="--me"),
    "sinfo": CommandInfo("List partitions and the state of their nodes.", example="--Node --long"),
    "scancel": CommandInfo("Cancel or signal jobs and steps.", "[JOB...]", example="42"),
    "scontrol": CommandInfo(
        "Show and change jobs, nodes, partitions and reservations.",
        "[COMMAND [WORDS]]",
        dash_operands_after="setdebugf",
        example="show job 42",
    ),
    "sacct": CommandInfo(
        "Show accounting data for current and finished jobs and steps.",
        example="--jobs=42 --format=JobID,State,Elapsed",
    ),
    "sacctmgr": CommandInfo(
        "Manage accounts, users, QOS, clusters and federations.",
        "[COMMAND ENTITY [WORDS]]",
        example="add account physics",
    ),
    "sreport": CommandInfo(
        "Generate usage reports from accounting data.", "[AREA REPORT [WORDS]]", example="cluster utilization"
    ),
    "sshare": CommandInfo("Show fair-share values and usage by account and user.", example="--all"),
    "sprio": CommandInfo("Show the priority factors of pending jobs.", example="--jobs=42"),
    "scrontab": CommandInfo("List, edit or remove recurring jobs.", "[FILE]", example="-l"),
    "sstat": CommandInfo("Show the resource usage of running job steps.", "[JOB[.STEP]...]", example="--jobs=42.batch"),
    "sdiag": CommandInfo("Show the controller's job, scheduler and RPC statistics.", example="--all"),
    "strigger": CommandInfo(
        "Manage triggers, which run a program on a job, node or controller event.", example="--get"
    ),
}
_HELP_FLAGS = {"help": "h", "usage": "", "version": "V"}
_HELP_SUBCOMMANDS = (Keyword("help", 2), Keyword("version", 4))
_HELP_FLAG_PATTERN = re.compile(r"--[huv]|-\w*[huUV]")
CONFIG_HELP = "Path to flurm.toml or slurm.conf. Defaults to $FLURM_CONF, then your personal cluster, then $SLURM_CONF."


def command_options(name: str) -> tuple[Option, ...]:
    """Return the option table of the named command."""
    options: tuple[Option, ...] = import_module(f"flurm.client.{name}.command").OPTIONS
    return options


def parse_command_line(name: str, options: Sequence[Option], argv: Sequence[str]) -> tuple[ParsedOptions, list[str]]:
    """Split `argv` into options and operands by the named command's rules. Raises UsageError."""
    return parse(
        name,
        options,
        argv,
        stop_at_operand=COMMAND_INFO[name].runs_operands,
        dash_operands_after=COMMAND_INFO[name].dash_operands_after,
    )


def detect_help_request(name: str, argv: list[str], plugin_options: tuple[Option, ...] = ()) -> str | None:
    """Return "help" or "version" if the command line requests it, or None."""
    subcommand = next((entry for entry in _HELP_SUBCOMMANDS if entry.matches("".join(argv[:1]))), None)
    if subcommand and _subcommand_keywords(name):
        return subcommand.full
    options = command_options(name) + plugin_options
    # squeue and a few other commands use -h for an option of their own.
    letters = {entry.short for entry in options if entry.dest not in _HELP_FLAGS}
    known = options + tuple(flag(dest, "" if short in letters else short) for dest, short in _HELP_FLAGS.items())
    for end in range(1, len(argv) + 1):  # Errors after the help option do not matter.
        if not _HELP_FLAG_PATTERN.match(argv[end - 1]):
            continue
        with contextlib.suppress(UsageError):
            given, _ = parse_command_line(name, known, argv[:end])
            if requested := next((dest for dest, _ in given if dest in _HELP_FLAGS), None):
                return "version" if requested == "version" else "help"
    return None


def help_text(name: str) -> str:
    """Return a command's `--help` text, with one option per line."""
    info = COMMAND_INFO[name]
    lines = [
        f"Usage: {name} [OPTIONS] {info.operands}".rstrip(),
        f"{info.summary}\n\nExample:\n  flurm {name} {info.example}\n\nOptions (same meaning as in Slurm):",
    ]
    lines += [f"  {'' if option.short else '    '}{format_option(option)}" for option in command_options(name)]
    return "\n".join(
        [
            *lines,
            "FLURM-specific options:",
            "      --config=FILE",
            f"{' ' * 10}{CONFIG_HELP}",
            *_subcommand_help_lines(name),
        ]
    )


def format_option(option: Option) -> str:
    """Format an option for help output, such as `-p, --partition=VALUE`."""
    value = {Argument.NONE: "", Argument.REQUIRED: "=VALUE", Argument.OPTIONAL: "[=VALUE]"}[option.argument]
    return f"{f'-{option.short[0]}, ' if option.short else ''}--{option.longs[0]}{value}"


def _subcommand_keywords(name: str) -> Mapping[str, Iterable[str]]:
    """Return a command's subcommand keywords by heading, or {} if it has no subcommands."""
    return getattr(import_module(f"flurm.client.{name}.command"), "VOCABULARY", {})


def _subcommand_help_lines(name: str) -> Iterator[str]:
    """Yield the `--help` lines on the named command's interactive mode and subcommands, if any."""
    import textwrap

    if vocabulary := _subcommand_keywords(name):
        yield (
            "If no command is given, commands are read from standard input, one per line, until "
            "`exit`. # starts a comment."
        )
    for heading, keywords in vocabulary.items():
        yield textwrap.fill(f"{heading}: {', '.join(keywords)}", 100, subsequent_indent="  ")
