"""Translation of PBS and LSF script directives into sbatch options."""

from collections.abc import Callable, Sequence

from flurm.client.errors import CommandError
from flurm.client.options import Option, ParsedOptions, UsageError, flag, parse, with_arg

_PBS_OPTIONS = (
    *(flag(letter, letter) for letter in "hIVz"),
    *(with_arg(letter, letter) for letter in "aAcCeJjklmMNopqrStuvW"),
)
_PBS_EQUIVALENTS = {
    "a": "begin", "A": "account", "e": "error", "J": "array", "M": "mail_user", "N": "job_name", "o": "output",
    "p": "nice", "q": "partition", "t": "array",
}  # fmt: skip
"""PBS options with a direct sbatch equivalent. Those that have no converter either are accepted and ignored."""
_MAIL = {"a": "FAIL", "b": "BEGIN", "e": "END", "n": "NONE"}


def _parse_directive(options: Sequence[Option], args: list[str]) -> ParsedOptions:
    """Parse the arguments of a #PBS or #BSUB line. Raises CommandError for bad options or operands."""
    try:
        parsed, operands = parse("sbatch", options, args)
    except UsageError as error:
        message = str(error).partition("\n")[0]
        raise CommandError(f"{message}\nsbatch: error: Unrecognized command line parameter ?") from None
    if operands:
        raise CommandError(f"sbatch: error: Invalid argument: {operands[0]}")
    return parsed


def _translate_pbs(args: list[str]) -> ParsedOptions:
    """Translate the arguments of a `#PBS` line into sbatch options."""
    options: ParsedOptions = []
    for letter, value in _parse_directive(_PBS_OPTIONS, args):
        if letter in _PBS_EQUIVALENTS:
            options.append((_PBS_EQUIVALENTS[letter], value))
        elif letter in _PBS_CONVERTERS:
            options += _PBS_CONVERTERS[letter](value or "")
    return options


def _translate_pbs_resources(text: str) -> ParsedOptions:
    """Translate a PBS resource list such as `nodes=2:ppn=4,walltime=1:00:00` into sbatch options."""
    options: ParsedOptions = []
    for item in text.split(","):
        key, _, value = item.partition("=")
        if key in ("nodes", "select"):
            options += _translate_pbs_nodes(value)
        elif key in _LIMITS:
            options.append((_LIMITS[key], value))
    return options


_LIMITS = {"file": "tmp", "mem": "mem", "ncpus": "mincpus", "nice": "nice", "walltime": "time"}
_PER_NODE_RESOURCES = {"gpus": "gpus_per_node", "mem": "mem", "ncpus": "mincpus"}


def _translate_pbs_nodes(text: str) -> ParsedOptions:
    """Translate a PBS node count (`2:ppn=4`) or list of node names (`n1+n2`) into sbatch options."""
    first, *properties = text.split(":")
    names = [] if first.isdecimal() else first.split("+")
    count = len(names) or int(first)
    options: ParsedOptions = [("nodes", str(count)), *([("nodelist", ",".join(names))] if names else [])]
    for item in properties:
        key, _, value = item.partition("=")
        if key == "ppn" and value.isdecimal():
            options.append(("ntasks", str(count * int(value))))
        elif key in _PER_NODE_RESOURCES:
            options.append((_PER_NODE_RESOURCES[key], value))
    return options


_PBS_CONVERTERS: dict[str, Callable[[str], ParsedOptions]] = {
    "h": lambda _: [("hold", None)],
    "l": _translate_pbs_resources,
    "m": lambda letters: [("mail_type", ",".join(_MAIL[letter] for letter in letters if letter in _MAIL))],
    "r": lambda answer: [("no_requeue" if answer.startswith("n") else "requeue", None)],
    "W": lambda text: [("dependency", text.removeprefix("depend="))] if text.startswith("depend=") else [],
}


_LSF_OPTIONS = (flag("x", "x"), *(with_arg(letter, letter) for letter in "cemnoqJMW"))
_LSF_EQUIVALENTS = {
    "c": "chdir", "e": "error", "J": "job_name", "n": "ntasks", "o": "output", "q": "partition", "W": "time",
    "x": "exclusive",
}  # fmt: skip


def _translate_lsf(args: list[str]) -> ParsedOptions:
    """Translate the arguments of a `#BSUB` line into sbatch options.

    In LSF, memory is KiB per task and hosts are separated by spaces.
    """
    options: ParsedOptions = []
    for letter, value in _parse_directive(_LSF_OPTIONS, args):
        if letter == "M":
            options.append(("mem_per_cpu", f"{value}K"))
        elif letter == "m":
            options.append(("nodelist", ",".join((value or "").split())))
        else:
            options.append((_LSF_EQUIVALENTS[letter], value))
    return options


DIRECTIVE_TRANSLATORS: dict[str, Callable[[list[str]], ParsedOptions]] = {
    "#PBS": _translate_pbs,
    "#BSUB": _translate_lsf,
}
"""By directive prefix, the function that converts a line's arguments to sbatch options."""
