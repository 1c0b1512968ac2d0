"""What the last word of a command line may become."""

from __future__ import annotations

import os
import shlex

from flurm.cli.catalogue import PASSES_TO, Entry, Option, entry_of
from flurm.cli.completion.names import KINDS, names_of
from flurm.client.help import ABOUT

__all__ = ["candidates"]

MOST = 1000
Found = dict[str, str]
"""Words, each with what there is to say about it."""
_OF_OPTIONS = {
    "--jobs": "jobs", "--job": "jobs", "--jobid": "jobs", "--nodelist": "nodes", "--exclude": "nodes",
    "--partition": "partitions", "--partitions": "partitions",
}  # fmt: skip
_OF_KEYS = {"jobid": "jobs", "nodename": "nodes", "partitionname": "partitions", "partition": "partitions"}
"""Of scontrol's `Key=value`."""


def candidates(line: str) -> Found:
    """For a line up to the cursor; nothing where a file may follow, or anything."""
    *before, last = _words(line)
    entry, operands, waiting = entry_of(), list[str](), None
    for word in before[1:]:
        if waiting is not None:
            _follow_config(waiting, word)
            waiting = None
        elif operands and _runs_operands(entry):
            return {}
        elif word.startswith("-"):
            name, equals, value = word.partition("=")
            if (option := _option(entry, name)) and (option.needs_value or "--jobs" in option.names):  # squeue's
                waiting = None if equals else option
                _follow_config(option, value)
        elif word in entry.commands:
            entry = entry_of(*entry.path, word)
        else:
            operands.append(word)
    if operands and (_runs_operands(entry) or entry.commands):
        return {}
    found = _after(entry, operands, waiting, last)
    return dict([(word, about) for word, about in found.items() if word.startswith(last)][:MOST])


def _words(line: str) -> list[str]:
    """The last one is empty behind a blank, and may lack its closing quote."""
    for ending in ("", "'", '"'):
        try:
            *before, last = shlex.split(f"{line}\0{ending}")
        except ValueError:
            continue
        return [*before, last.removesuffix("\0")]
    return [""]


def _follow_config(option: Option, value: str) -> None:
    """Names are to be those of the cluster that the line itself names."""
    if "--config" in option.names and value:
        os.environ["FLURM_CONF"] = os.path.expanduser(value)  # noqa: PTH111


def _slurm_command(entry: Entry) -> str:
    """The name of the command of Slurm's that this one is, or stands for."""
    name = " ".join(entry.path)
    return PASSES_TO.get(name, name)


def _runs_operands(entry: Entry) -> bool:
    return _slurm_command(entry) in ABOUT and ABOUT[_slurm_command(entry)].runs_them


def _options(entry: Entry) -> tuple[Option, ...]:
    return entry.options + (entry_of(_slurm_command(entry)).options if " ".join(entry.path) in PASSES_TO else ())


def _option(entry: Entry, name: str) -> Option | None:
    return next((each for each in _options(entry) if name in each.names), None)


def _after(entry: Entry, operands: list[str], waiting: Option | None, last: str) -> Found:
    """What may stand behind these operands, or behind an option that is `waiting` for its value."""
    name, equals, value = last.partition("=")
    if waiting is not None:
        return _values(entry, waiting, "", last)
    if last.startswith("-") and equals:
        option = _option(entry, name)
        return _values(entry, option, f"{name}=", value) if option else {}
    if last.startswith("-"):
        return {name: each.help for each in _options(entry) for name in each.names if name.startswith("--")}
    if entry.path == ("scontrol",):
        return _of_scontrol(operands, last)
    if entry.commands or entry.choices:
        return entry.commands or dict.fromkeys(entry.choices, "")
    kind = "jobs" if "JOB" in entry.operands else "nodes" if entry.operands == "NODE" else None
    return {word: about for word, about in names_of(kind).items() if word not in operands} if kind else {}


def _values(entry: Entry, option: Option, prefix: str, typed: str) -> Found:
    if option.choices:
        return {prefix + each: "" for each in option.choices}
    if _slurm_command(entry) not in ABOUT:
        return {}
    kinds = _OF_OPTIONS | ({"--nodes": "nodes"} if entry.path == ("sinfo",) else {})  # for others it is how many
    return _listed(next((kinds[name] for name in option.names if name in kinds), None), prefix, typed)


def _listed(kind: str | None, prefix: str, typed: str) -> Found:
    """The next of a list with commas."""
    head, comma, _ = typed.rpartition(",")
    return {prefix + head + comma + word: about for word, about in names_of(kind).items()} if kind else {}


def _of_scontrol(operands: list[str], last: str) -> Found:
    from flurm.client.scontrol.command import KEYWORDS
    from flurm.client.scontrol.jobs import JOB_COMMANDS
    from flurm.client.scontrol.show import ENTITIES
    from flurm.client.shortened import find

    key, equals, value = last.partition("=")
    if equals:
        return _listed(_OF_KEYS.get(key.lower()), f"{key}=", value)
    match operands:
        case []:
            return dict.fromkeys(KEYWORDS, "")
        case ["show"]:
            return dict.fromkeys(ENTITIES, "")
        case ["show", entity]:
            return _listed(next((kind for kind in KINDS if kind.startswith(entity.lower())), None), "", last)
        case [keyword, *_] if find(keyword, JOB_COMMANDS):
            return _listed("jobs", "", last)
    return {}
