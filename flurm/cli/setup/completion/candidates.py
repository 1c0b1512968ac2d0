"""Completion candidates for the last word of a `flurm` command line."""

import os
import shlex

from flurm.cli.command_catalog import WRAPPED_COMMANDS, CommandInfo, OptionInfo, describe_command
from flurm.cli.setup.completion.cluster_names import KINDS, fetch_names
from flurm.client.help import COMMAND_INFO

MAX_COMPLETIONS = 1000
Completions = dict[str, str]
"""Maps each candidate to its description."""
_KIND_BY_OPTION = {
    "--jobs": "jobs", "--job": "jobs", "--jobid": "jobs", "--nodelist": "nodes", "--exclude": "nodes",
    "--partition": "partitions", "--partitions": "partitions",
}  # fmt: skip
_KIND_BY_KEY = {"jobid": "jobs", "nodename": "nodes", "partitionname": "partitions", "partition": "partitions"}
"""For scontrol's `Key=value` arguments."""


def complete_line(line: str) -> Completions:
    """Return the completions for a line up to the cursor, or none if a file or free text follows."""
    *before, last = _split_line(line)
    entry, operands, pending_option = describe_command(), list[str](), None
    for word in before[1:]:
        if pending_option is not None:
            _apply_config_option(pending_option, word)
            pending_option = None
        elif operands and _runs_operands(entry):
            return {}
        elif word.startswith("-"):
            name, equals, value = word.partition("=")
            # squeue's --jobs takes an optional value.
            if (option := _find_option(entry, name)) and (option.needs_value or "--jobs" in option.names):
                pending_option = None if equals else option
                _apply_config_option(option, value)
        elif word in entry.subcommands:
            entry = describe_command(*entry.path, word)
        else:
            operands.append(word)
    if operands and (_runs_operands(entry) or entry.subcommands):
        return {}
    completions = _complete_argument(entry, operands, pending_option, last)
    return dict(
        [(word, description) for word, description in completions.items() if word.startswith(last)][:MAX_COMPLETIONS]
    )


def _split_line(line: str) -> list[str]:
    """Split a partial command line into words.

    The last word is empty after a trailing space, and may lack its closing quote.
    """
    for ending in ("", "'", '"'):
        try:
            *before, last = shlex.split(f"{line}\0{ending}")
        except ValueError:
            continue
        return [*before, last.removesuffix("\0")]
    return [""]


def _apply_config_option(option: OptionInfo, value: str) -> None:
    """If `option` is --config, set $FLURM_CONF so that names are completed from that cluster."""
    if "--config" in option.names and value:
        os.environ["FLURM_CONF"] = os.path.expanduser(value)  # noqa: PTH111


def _slurm_command(entry: CommandInfo) -> str:
    """Return the name of the Slurm command that `entry` wraps, or else its own name."""
    name = " ".join(entry.path)
    return WRAPPED_COMMANDS.get(name, name)


def _runs_operands(entry: CommandInfo) -> bool:
    """Return whether the command's operands are a program to run, as for sbatch and srun."""
    return _slurm_command(entry) in COMMAND_INFO and COMMAND_INFO[_slurm_command(entry)].runs_operands


def _all_options(entry: CommandInfo) -> tuple[OptionInfo, ...]:
    """Return the command's own options and those of the Slurm command that it wraps."""
    return entry.options + (
        describe_command(_slurm_command(entry)).options if " ".join(entry.path) in WRAPPED_COMMANDS else ()
    )


def _find_option(entry: CommandInfo, name: str) -> OptionInfo | None:
    """Look up an option, named with its dashes, in a command or the Slurm command that it wraps."""
    return next((option for option in _all_options(entry) if name in option.names), None)


def _complete_argument(
    entry: CommandInfo, operands: list[str], pending_option: OptionInfo | None, last: str
) -> Completions:
    """Return the shell completions for `last`, the word being typed.

    It is the value of `pending_option` if that is set, and otherwise the argument after `operands`.
    """
    name, equals, value = last.partition("=")
    if pending_option is not None:
        return _complete_option_value(entry, pending_option, "", last)
    if last.startswith("-") and equals:
        option = _find_option(entry, name)
        return _complete_option_value(entry, option, f"{name}=", value) if option else {}
    if last.startswith("-"):
        return {
            name: candidate.help
            for candidate in _all_options(entry)
            for name in candidate.names
            if name.startswith("--")
        }
    if entry.path == ("scontrol",):
        return _complete_scontrol(operands, last)
    if entry.subcommands or entry.choices:
        return entry.subcommands or dict.fromkeys(entry.choices, "")
    kind = "jobs" if "JOB" in entry.operands else "nodes" if entry.operands == "NODE" else None
    return (
        {word: description for word, description in fetch_names(kind).items() if word not in operands} if kind else {}
    )


def _complete_option_value(entry: CommandInfo, option: OptionInfo, prefix: str, typed: str) -> Completions:
    """Return shell completions for an option's value: its choices, or jobs, nodes or partitions.

    `typed` is the value so far. Each completion starts with `prefix`, such as "--partition=".
    """
    if option.choices:
        return {prefix + choice: "" for choice in option.choices}
    if _slurm_command(entry) not in COMMAND_INFO:
        return {}
    # For other commands, --nodes is a count.
    kinds = _KIND_BY_OPTION | ({"--nodes": "nodes"} if entry.path == ("sinfo",) else {})
    return _complete_list_item(next((kinds[name] for name in option.names if name in kinds), None), prefix, typed)


def _complete_list_item(kind: str | None, prefix: str, typed: str) -> Completions:
    """Return shell completions for the last item of the comma-separated list `typed`.

    `kind` is "jobs", "nodes", "partitions", or None for no completions. Each one starts with `prefix`.
    """
    head, comma, _ = typed.rpartition(",")
    return (
        {prefix + head + comma + word: description for word, description in fetch_names(kind).items()} if kind else {}
    )


def _complete_scontrol(operands: list[str], last: str) -> Completions:
    """Return shell completions for `last`, the scontrol argument being typed after `operands`."""
    from flurm.client.abbreviations import lookup_keyword
    from flurm.client.scontrol.command import KEYWORDS
    from flurm.client.scontrol.jobs import JOB_COMMANDS
    from flurm.client.scontrol.show import ENTITIES

    key, equals, value = last.partition("=")
    if equals:
        return _complete_list_item(_KIND_BY_KEY.get(key.lower()), f"{key}=", value)
    match operands:
        case []:
            return dict.fromkeys(KEYWORDS, "")
        case ["show"]:
            return dict.fromkeys(ENTITIES, "")
        case ["show", entity]:
            return _complete_list_item(
                next((kind for kind in KINDS if kind.startswith(entity.lower())), None), "", last
            )
        case [keyword, *_] if lookup_keyword(keyword, JOB_COMMANDS):
            return _complete_list_item("jobs", "", last)
    return {}
