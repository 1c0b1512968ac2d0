"""sbatch's options, and the SBATCH_* variables that stand for them.

The command line counts most, then the environment, then the script (`directives`). Options about the job itself stand
in the table of job fields.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import combinations

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.files import SWITCH_WAIT
from flurm.client.options import Argument, Given, Option, flag, maybe, says_no, takes
from flurm.client.sbatch.newer import NODE_COUNTS, in_older_words

__all__ = ["OPTIONS", "from_environment", "gathered", "handed_on", "memory_left_out", "settled", "with_variables"]

_OF_MEMORY = ("mem", "mem_per_cpu", "mem_per_gpu")
_OF_REQUEUE = ("requeue", "no_requeue")
_RIVALS = (_OF_REQUEUE, ("exclusive", "oversubscribe"), ("nodelist", "nodefile"), ("core_spec", "thread_spec"))
_OF_THREADS = ("hint", "threads_per_core", "ntasks_per_core", "extra_node_info")
_HANDED_ON = {
    "account", "acctg_freq", "batch", "begin", "chdir", "cluster_constraint", "comment", "container", "deadline",
    "delay_boot", "dependency", "error", "exclude", "hint", "hold", "input", "job_name", "kill_on_invalid_dep",
    "mcs_label", "mem", "nice", "no_kill", "open_mode", "output", "prefer", "priority", "profile", "qos",
    "reboot", "reservation", "signal", "time", "time_min", "wait_all_nodes", "wckey", *_OF_REQUEUE,
}  # fmt: skip
_ON_WHERE_SET = {"SBCAST_FORCE", "SBCAST_PRESERVE"}
"""Slurm does not look at what these say."""
_OF_SBATCH = (
    takes("export", variable="SBATCH_EXPORT"),
    takes("export_file"),
    takes("gid"),
    maybe("get_user_env", variable="SBATCH_GET_USER_ENV"),
    flag("help", "h"),
    flag("ignore_pbs", variable="SBATCH_IGNORE_PBS"),
    flag("parsable"),
    maybe("propagate"),
    flag("quiet", "Q"),
    flag("test_only"),
    takes("tres_bind", variable="SBATCH_TRES_BIND"),
    takes("tres_per_task", variable="SBATCH_TRES_PER_TASK"),
    takes("uid"),
    flag("usage"),
    flag("verbose", "v", variable="SBATCH_DEBUG"),
    flag("version", "V"),
    flag("wait", "W", variable="SBATCH_WAIT"),
    takes("wrap"),
)
"""What sbatch itself does something with."""
OPTIONS = tuple(sorted((*(field.option for field in JOB_FIELDS if field.option), *_OF_SBATCH)))


def from_environment(environment: Mapping[str, str], options: Sequence[Option] = OPTIONS) -> Given:
    """The options that variables stand for. An empty one counts where the option needs no argument; one that says no
    leaves a switch off."""
    found: Given = []
    for option in options:
        if option.dest == "switches" and (wait := environment.get(option.variable.replace("REQ_", "WAIT4"))):
            found.append((SWITCH_WAIT, wait))
        set_ = next((name for name in option.variable.split() if name in environment), None)
        if set_ and _counts(set_, environment[set_], option.argument):
            found.append((option.dest, environment[set_] or None))
    return found


def gathered(given: Iterable[tuple[str, str | None]]) -> dict[str, str | None]:
    """By name, in order. Of one that is given again, and of rivals, the last counts, unless they add up."""
    found: dict[str, str | None] = {}
    for name, value in given:
        if pair := next((each for each in _RIVALS if name in each), None):
            found = _without(found, pair)
        earlier = found.pop(name, None)
        found[name] = _added(name, earlier, value) if earlier and value else value
    return found


def with_variables(written: Given, variables: Mapping[str, str | None]) -> dict[str, str | None]:
    """A script's options and those of variables. These count first, but the script chooses what memory is asked per."""
    own = gathered(written)
    own = _without(own, [name for pair in _RIVALS if variables.keys() & pair for name in pair])
    other_ways = _OF_MEMORY - own.keys() if own.keys() & _OF_MEMORY else ()
    return own | _without(variables, other_ways)


def settled(
    weaker: Mapping[str, str | None],
    typed: Mapping[str, str | None],
    program: str = "sbatch",
    table: Sequence[Option] = OPTIONS,
) -> dict[str, str | None]:
    """All options in force. Of two that exclude each other, the one typed last in the stronger place stays."""
    if len({*_OF_MEMORY} & typed.keys()) > 1:
        raise CommandError(f"{program}: fatal: --mem, --mem-per-cpu, and --mem-per-gpu are mutually exclusive.")
    options = gathered(in_older_words([*weaker.items(), *typed.items()], program))
    never_empty = {each.dest for each in table if each.never_empty}
    if empty := next((name for name, value in options.items() if value == "" and name in never_empty), None):
        raise CommandError(f"{program}: error: Invalid --{empty.replace('_', '-')} specification", 255)
    for one, other in combinations(_OF_MEMORY, 2):
        if one in options and other in options:
            order = list(typed)
            loser = one if other in typed and (one not in typed or order.index(other) > order.index(one)) else other
            options.pop(loser)
    if (options.get("exclusive") or "").lower() == "exclusive":  # how a variable says the option without an argument
        options["exclusive"] = None
    if (options.get("no_kill") or "").lower() in ("off", "no"):
        del options["no_kill"]
    if not options.get(NODE_COUNTS):
        options.pop(NODE_COUNTS, None)
    return options


def handed_on(before: Mapping[str, str | None], own: Mapping[str, str | None]) -> dict[str, str | None]:
    """What a part of a heterogeneous job has of the one before, but for what its own options decide in another way."""
    decided = [name for rivals in (_OF_MEMORY, _OF_REQUEUE, _OF_THREADS) if own.keys() & rivals for name in rivals]
    return {name: value for name, value in before.items() if name in _HANDED_ON and name not in decided}


def memory_left_out(weaker: Mapping[str, str | None], typed: Mapping[str, str | None]) -> str | None:
    """What is to be said where memory is asked for in two ways, and nothing that was typed decides between them."""
    asked = [f"--{name.replace('_', '-')}" for name in _OF_MEMORY if name in weaker]
    if len(asked) < 2 or typed.keys() & {*_OF_MEMORY}:
        return None
    return f"Warning: {' and '.join(asked)} are mutually exclusive; using only {asked[0]}"


def _without(options: Mapping[str, str | None], names: Container[str]) -> dict[str, str | None]:
    return {name: value for name, value in options.items() if name not in names}


def _counts(variable: str, value: str, argument: Argument) -> bool:
    if argument is Argument.NONE:
        return variable in _ON_WHERE_SET or not says_no(value)
    return bool(value) or argument is Argument.OPTIONAL


def _added(name: str, earlier: str, later: str) -> str:
    """Kinds of mail add up unless NONE comes last, and `verbose` goes with the binding of memory beside it."""
    if name == "mail_type" and "NONE" not in f"{earlier},{later}".upper().split(","):
        return f"{earlier},{later}"
    if name == "mem_bind" and "verbose" in (earlier.lower(), later.lower()):
        return f"verbose,{earlier if later.lower() == 'verbose' else later}"
    return later
