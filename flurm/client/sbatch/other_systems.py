"""Directives that a script has for another system, PBS or LSF, as sbatch's options."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from flurm.client.errors import CommandError
from flurm.client.options import Given, Option, UsageError, flag, parse, takes

__all__ = ["OTHERS"]

_PBS = (
    *(flag(letter, letter) for letter in "hIVz"),
    *(takes(letter, letter) for letter in "aAcCeJjklmMNopqrStuvW"),
)
_SAME = {
    "a": "begin", "A": "account", "e": "error", "J": "array", "M": "mail_user", "N": "job_name", "o": "output",
    "p": "nice", "q": "partition", "t": "array",
}  # fmt: skip
"""PBS's letters for what sbatch calls otherwise; others are taken without an effect."""
_MAIL = {"a": "FAIL", "b": "BEGIN", "e": "END", "n": "NONE"}


def _read(options: Sequence[Option], words: list[str]) -> Given:
    try:
        found, strays = parse("sbatch", options, words)
    except UsageError as error:
        said = str(error).partition("\n")[0]
        raise CommandError(f"{said}\nsbatch: error: Unrecognized command line parameter ?") from None
    if strays:
        raise CommandError(f"sbatch: error: Invalid argument: {strays[0]}")
    return found


def _from_pbs(words: list[str]) -> Given:
    """`#PBS`."""
    given: Given = []
    for letter, value in _read(_PBS, words):
        if letter in _SAME:
            given.append((_SAME[letter], value))
        elif letter in _OTHERWISE:
            given += _OTHERWISE[letter](value or "")
    return given


def _resources(text: str) -> Given:
    """`-l nodes=2:ppn=4,walltime=1:00:00`."""
    given: Given = []
    for item in text.split(","):
        key, _, value = item.partition("=")
        if key in ("nodes", "select"):
            given += _nodes(value)
        elif key in _LIMITS:
            given.append((_LIMITS[key], value))
    return given


_LIMITS = {"file": "tmp", "mem": "mem", "ncpus": "mincpus", "nice": "nice", "walltime": "time"}
_EACH_NODE = {"gpus": "gpus_per_node", "mem": "mem", "ncpus": "mincpus"}


def _nodes(text: str) -> Given:
    """`2:ppn=4`, or the names of nodes, `n1+n2`."""
    first, *others = text.split(":")
    named = [] if first.isdecimal() else first.split("+")
    count = len(named) or int(first)
    given: Given = [("nodes", str(count)), *([("nodelist", ",".join(named))] if named else [])]
    for item in others:
        key, _, value = item.partition("=")
        if key == "ppn" and value.isdecimal():
            given.append(("ntasks", str(count * int(value))))
        elif key in _EACH_NODE:
            given.append((_EACH_NODE[key], value))
    return given


_OTHERWISE: dict[str, Callable[[str], Given]] = {
    "h": lambda _: [("hold", None)],
    "l": _resources,
    "m": lambda letters: [("mail_type", ",".join(_MAIL[each] for each in letters if each in _MAIL))],
    "r": lambda answer: [("no_requeue" if answer.startswith("n") else "requeue", None)],
    "W": lambda text: [("dependency", text.removeprefix("depend="))] if text.startswith("depend=") else [],
}


_LSF = (flag("x", "x"), *(takes(letter, letter) for letter in "cemnoqJMW"))
_LSF_SAME = {
    "c": "chdir", "e": "error", "J": "job_name", "n": "ntasks", "o": "output", "q": "partition", "W": "time",
    "x": "exclusive",
}  # fmt: skip


def _from_lsf(words: list[str]) -> Given:
    """`#BSUB`; its memory is in KiB of each task, its hosts have blanks between them."""
    given: Given = []
    for letter, value in _read(_LSF, words):
        if letter == "M":
            given.append(("mem_per_cpu", f"{value}K"))
        elif letter == "m":
            given.append(("nodelist", ",".join((value or "").split())))
        else:
            given.append((_LSF_SAME[letter], value))
    return given


OTHERS: dict[str, Callable[[list[str]], Given]] = {"#PBS": _from_pbs, "#BSUB": _from_lsf}
"""By the mark that a line begins with: from its words to sbatch's options."""
