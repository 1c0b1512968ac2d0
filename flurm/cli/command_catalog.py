"""Uniform descriptions of all `flurm` commands, for man pages and shell completion.

Click commands, Slurm clients and daemons parse their arguments differently. Each description is derived from the
command itself, which is imported on demand.
"""

import importlib
import inspect
import re
from typing import NamedTuple

import click

from flurm.cli.group import LazyGroup, group
from flurm.cli.slurm_programs import CLIENT_COMMANDS, DAEMON_COMMANDS
from flurm.client import help as client_help
from flurm.client.options import Argument

WRAPPED_COMMANDS = {
    "queue": "squeue",
    "cancel": "scancel",
    "run": "sbatch",
    "submit": "sbatch",
    "sweep": "sbatch",
    "dev": "sbatch",
    "rerun": "sbatch",
    "continue": "sbatch",
}
"""For each wrapper command, the Slurm command whose options it also accepts."""


class OptionInfo(NamedTuple):
    """A command-line option.

    `names` include their dashes. `usage` is the form shown in help. `needs_value` means that the next argument is the
    option's value.
    """

    names: tuple[str, ...]
    usage: str
    help: str = ""
    needs_value: bool = False
    choices: tuple[str, ...] = ()


_CONFIG_OPTION = OptionInfo(("--config",), "--config=FILE", client_help.CONFIG_HELP, needs_value=True)


class CommandInfo(NamedTuple):
    """The help text, options and subcommands of one command.

    `path` holds the arguments after `flurm` that select it. `subcommands` maps names to summaries.
    """

    path: tuple[str, ...]
    summary: str
    description: str
    operands: str
    options: tuple[OptionInfo, ...]
    subcommands: dict[str, str]
    choices: tuple[str, ...] = ()


def describe_command(*path: str) -> CommandInfo:
    """Describe the command at `path`, or `flurm` itself if `path` is empty.

    Raises LookupError for an unknown command.
    """
    if path and path[0] in CLIENT_COMMANDS:
        return _describe_client(path[0])
    if path and path[0] in DAEMON_COMMANDS:
        return _describe_daemon(path[0])
    command: click.Command = group
    summary = group.get_short_help_str(200).removeprefix("FLURM is ")
    for name in path:
        summary = _subcommand_summaries(command)[name]
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name) or command
    parameters = command.get_params(context := click.Context(command))
    operands = [piece for parameter in parameters for piece in parameter.get_usage_pieces(context)]
    choices = [
        choice for parameter in parameters if isinstance(parameter, click.Argument) for choice in _choices(parameter)
    ]
    subcommands = _subcommand_summaries(command) | ({} if path else _slurm_command_summaries())
    options = describe_options(command)
    if not path:
        options += (
            _CONFIG_OPTION._replace(help="Configuration file. It may be given before or after the command name."),
        )
    elif WRAPPED_COMMANDS.get(path[0]) == "sbatch":
        from flurm.cli.job_commands import JOB_OPTIONS

        options += tuple(
            OptionInfo(tuple(re.findall(r"-[\w-]+", names)), names, text, names[-1].isupper())
            for names, text in JOB_OPTIONS
        )
    text = inspect.cleandoc(command.help or "")
    return CommandInfo(
        path, summary, text, "COMMAND" if subcommands else " ".join(operands), options, subcommands, tuple(choices)
    )


def describe_options(command: click.Command) -> tuple[OptionInfo, ...]:
    """Return the options that a click command shows in its help."""
    parameters = command.get_params(context := click.Context(command))
    return tuple(
        _describe_option(param, context) for param in parameters if isinstance(param, click.Option) and not param.hidden
    )


def _subcommand_summaries(command: click.Command) -> dict[str, str]:
    """Map each subcommand name of a click group to its one-line help; other commands have none."""
    if isinstance(command, LazyGroup):
        return dict(command.summaries)
    return {name: subcommand.get_short_help_str() for name, subcommand in getattr(command, "commands", {}).items()}


def _slurm_command_summaries() -> dict[str, str]:
    """Map the name of each Slurm client and daemon command to its one-line help."""
    return {name: client_help.COMMAND_INFO[name].summary for name in CLIENT_COMMANDS} | {
        name: f"Run a drop-in replacement for Slurm's {name}, with the same options and signals."
        for name in DAEMON_COMMANDS
    }


def _describe_option(option: click.Option, context: click.Context) -> OptionInfo:
    """Extract a click option's names, help and choices for man pages and shell completion."""
    usage_text, text = option.get_help_record(context) or ("", "")
    needs_value = not (option.is_flag or option.count)
    return OptionInfo((*option.opts, *option.secondary_opts), usage_text, text, needs_value, _choices(option))


def _choices(parameter: click.Parameter) -> tuple[str, ...]:
    """Return the allowed values of a `click.Choice` parameter, or () for any other type."""
    return tuple(map(str, parameter.type.choices)) if isinstance(parameter.type, click.Choice) else ()


def _describe_client(name: str) -> CommandInfo:
    """Describe a Slurm client command, such as squeue, from its option table."""
    options = [
        OptionInfo(
            (*(f"-{letter}" for letter in option.short), *(f"--{long}" for long in option.longs)),
            client_help.format_option(option),
            f"Can also be set with ${' or $'.join(option.env_var.split())}." if option.env_var else "",
            option.argument is Argument.REQUIRED,
        )
        for option in client_help.command_options(name)
    ]
    options.append(_CONFIG_OPTION)
    command_help = client_help.COMMAND_INFO[name]
    text = f"{command_help.summary} The options and output match Slurm's {name}; see its man page for details."
    return CommandInfo((name,), command_help.summary, text, command_help.operands, tuple(options), {})


def _describe_daemon(name: str) -> CommandInfo:
    """Describe a Slurm-compatible daemon command by parsing its usage text."""
    usage: str = importlib.import_module(DAEMON_COMMANDS[name]).USAGE
    rows = re.findall(r"^ +(-\S+(?: -\S+| [A-Z][][A-Z:]+(?=\s))*)\s+(.*(?:\n {7,}.*)*)", usage, re.M)
    options = (
        OptionInfo(
            tuple(re.findall(r"(?<!\S)-[\w-]+", usage_text)),
            usage_text,
            " ".join(text.split()),
            " " in usage_text and "," not in usage_text,
        )
        for usage_text, text in rows
    )
    summary = _slurm_command_summaries()[name]
    return CommandInfo((name,), summary, summary, "", tuple(options), {})
