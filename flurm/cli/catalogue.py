"""Every command of `flurm`, however it reads its line, as one kind of record: for the manual and for completion.

Nothing is listed here: a record is made from the command itself, which is imported when its record is asked for.
"""

from __future__ import annotations

import importlib
import inspect
import re
from typing import NamedTuple

import click

from flurm.cli.main import CLIENT_COMMANDS, DAEMON_COMMANDS, Commands, group
from flurm.client import help as slurms
from flurm.client.options import Argument

__all__ = ["Entry", "Option", "entry_of", "options_of"]

PASSES_TO = {"queue": "squeue", "cancel": "scancel", "run": "sbatch", "submit": "sbatch"}
"""Whose options a command takes beside its own."""


class Option(NamedTuple):
    """`names` with their dashes; `spelled` as help shows it; `needs_value`: the next word is its value."""

    names: tuple[str, ...]
    spelled: str
    help: str = ""
    needs_value: bool = False
    choices: tuple[str, ...] = ()


_CONFIG = Option(("--config",), "--config=FILE", slurms.CONFIG_HELP, needs_value=True)


class Entry(NamedTuple):
    """A command: the words after `flurm` that name it; `commands` are those below it, with their summaries."""

    path: tuple[str, ...]
    summary: str
    text: str
    operands: str
    options: tuple[Option, ...]
    commands: dict[str, str]
    choices: tuple[str, ...] = ()


def entry_of(*path: str) -> Entry:
    """That of `flurm` itself without any word. Raises LookupError."""
    if path and path[0] in CLIENT_COMMANDS:
        return _of_client(path[0])
    if path and path[0] in DAEMON_COMMANDS:
        return _of_daemon(path[0])
    command: click.Command = group
    summary = group.get_short_help_str(200).removeprefix("FLURM is ")
    for name in path:
        summary = _below(command)[name]
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name) or command
    parameters = command.get_params(context := click.Context(command))
    operands = [piece for each in parameters for piece in each.get_usage_pieces(context)]
    choices = [word for each in parameters if isinstance(each, click.Argument) for word in _choices(each)]
    below = _below(command) | ({} if path else _of_slurms())
    options = options_of(command)
    if not path:
        options += (_CONFIG._replace(help="Configuration file. It may be given before or after the command name."),)
    elif PASSES_TO.get(path[0]) == "sbatch":
        from flurm.cli.everyday import JOB_OPTIONS

        options += tuple(Option(tuple(re.findall(r"-[\w-]+", names)), names, text, True) for names, text in JOB_OPTIONS)
    text = inspect.cleandoc(command.help or "")
    return Entry(path, summary, text, "COMMAND" if below else " ".join(operands), options, below, tuple(choices))


def options_of(command: click.Command) -> tuple[Option, ...]:
    """Return the options that a click command shows in its help."""
    parameters = command.get_params(context := click.Context(command))
    return tuple(_option(each, context) for each in parameters if isinstance(each, click.Option) and not each.hidden)


def _below(command: click.Command) -> dict[str, str]:
    if isinstance(command, Commands):
        return dict(command.summaries)
    return {name: each.get_short_help_str() for name, each in getattr(command, "commands", {}).items()}


def _of_slurms() -> dict[str, str]:
    return {name: slurms.ABOUT[name].summary for name in CLIENT_COMMANDS} | {
        name: f"Run a drop-in replacement for Slurm's {name}, with the same options and signals."
        for name in DAEMON_COMMANDS
    }


def _option(option: click.Option, context: click.Context) -> Option:
    spelled, text = option.get_help_record(context) or ("", "")
    needs_value = not (option.is_flag or option.count)
    return Option((*option.opts, *option.secondary_opts), spelled, text, needs_value, _choices(option))


def _choices(parameter: click.Parameter) -> tuple[str, ...]:
    return tuple(map(str, parameter.type.choices)) if isinstance(parameter.type, click.Choice) else ()


def _of_client(name: str) -> Entry:
    options = [
        Option(
            (*(f"-{letter}" for letter in each.short), *(f"--{long}" for long in each.longs)),
            slurms.spelled(each),
            f"Can also be set with ${' or $'.join(each.variable.split())}." if each.variable else "",
            each.argument is Argument.REQUIRED,
        )
        for each in slurms.options_of(name)
    ]
    options.append(_CONFIG)
    about = slurms.ABOUT[name]
    text = f"{about.summary} The options and output match Slurm's {name}; see its man page for details."
    return Entry((name,), about.summary, text, about.operands, tuple(options), {})


def _of_daemon(name: str) -> Entry:
    usage: str = importlib.import_module(DAEMON_COMMANDS[name]).USAGE
    rows = re.findall(r"^ +(-\S+(?: -\S+| [A-Z][][A-Z:]+(?=\s))*)\s+(.*(?:\n {7,}.*)*)", usage, re.M)
    options = (
        Option(
            tuple(re.findall(r"(?<!\S)-[\w-]+", spelled)),
            spelled,
            " ".join(text.split()),
            " " in spelled and "," not in spelled,
        )
        for spelled, text in rows
    )
    summary = _of_slurms()[name]
    return Entry((name,), summary, summary, "", tuple(options), {})
