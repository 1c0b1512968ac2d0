"""sbatch's options, their SBATCH_* variables, and the precedence between option sources.

The command line overrides the environment, which overrides the script (`directives`). Options that describe the job are
defined in the job field table.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import combinations

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.execution import SWITCH_WAIT
from flurm.client.options import Argument, Option, ParsedOptions, flag, is_false_value, optional_arg, recent, with_arg
from flurm.client.sbatch.option_aliases import NODE_COUNTS, translate_newer_options

_MEMORY_OPTIONS = ("mem", "mem_per_cpu", "mem_per_gpu")
_REQUEUE_OPTIONS = ("requeue", "no_requeue")
_IMAGE_FLAGS = ("mount_home", "remap_root", "pull")
_EXCLUSIVE_PAIRS = (
    *((f"container_{name}", f"no_container_{name}") for name in _IMAGE_FLAGS),
    _REQUEUE_OPTIONS,
    ("exclusive", "oversubscribe"),
    ("nodelist", "nodefile"),
    ("core_spec", "thread_spec"),
)
_THREAD_OPTIONS = ("hint", "threads_per_core", "ntasks_per_core", "extra_node_info")
_INHERITED_OPTIONS = {
    "account", "acctg_freq", "batch", "begin", "chdir", "cluster_constraint", "comment", "container", "deadline",
    "delay_boot", "dependency", "error", "exclude", "hint", "hold", "input", "job_name", "kill_on_invalid_dep",
    "mcs_label", "mem", "nice", "no_kill", "open_mode", "output", "prefer", "priority", "profile", "qos",
    "reboot", "reservation", "signal", "time", "time_min", "wait_all_nodes", "wckey", *_REQUEUE_OPTIONS,
}  # fmt: skip
_PRESENCE_ONLY_ENV_VARS = {"SBCAST_FORCE", "SBCAST_PRESERVE"}
"""Slurm ignores the values of these variables."""
IMAGE_OPTIONS = tuple(
    map(recent, (
        *(with_arg(f"container_{name}") for name in ("image", "mounts", "workdir", "env", "name")),
        *(flag(f"{prefix}container_{name}") for name in _IMAGE_FLAGS for prefix in ("", "no_")),
    ))
)  # fmt: skip
"""The options of `protocol.job_options.IMAGE_OPTIONS`, a module that sbatch and srun load only if they need it."""
_COMMAND_OPTIONS = (
    *IMAGE_OPTIONS,
    recent(with_arg("container_type")),
    with_arg("export", env_var="SBATCH_EXPORT"),
    with_arg("export_file"),
    with_arg("gid"),
    optional_arg("get_user_env", env_var="SBATCH_GET_USER_ENV"),
    flag("help", "h"),
    flag("ignore_pbs", env_var="SBATCH_IGNORE_PBS"),
    recent(optional_arg("notify")),
    recent(with_arg("notify_on")),
    flag("parsable"),
    optional_arg("propagate"),
    flag("quiet", "Q"),
    flag("test_only"),
    with_arg("uid"),
    flag("usage"),
    flag("verbose", "v", env_var="SBATCH_DEBUG"),
    flag("version", "V"),
    flag("wait", "W", env_var="SBATCH_WAIT"),
    with_arg("wrap"),
)
"""Options that sbatch handles itself, outside the job field table."""
OPTIONS = tuple(sorted((*(field.option for field in JOB_FIELDS if field.option), *_COMMAND_OPTIONS)))


def options_from_env(environment: Mapping[str, str], options: Sequence[Option] = OPTIONS) -> ParsedOptions:
    """Return the options that environment variables set.

    An empty variable applies only if the option needs no argument. A false value leaves a flag off.
    """
    parsed: ParsedOptions = []
    for option in options:
        if option.dest == "switches" and (wait := environment.get(option.env_var.replace("REQ_", "WAIT4"))):
            parsed.append((SWITCH_WAIT, wait))
        env_var = next((name for name in option.env_var.split() if name in environment), None)
        if env_var and option.dest == "requeue" and environment[env_var].lower() != "expedite":
            parsed += [] if is_false_value(environment[env_var]) else [(option.dest, None)]  # It acts as a flag.
        elif env_var and _env_var_applies(env_var, environment[env_var], option.argument):
            parsed.append((option.dest, environment[env_var] or None))
    return parsed


def select_flurm_options(options: Mapping[str, str | None]) -> ParsedOptions:
    """Return the notification and container options, which sbatch accepts although they are not Slurm's."""
    names = ("notify", "notify_on", *(option.dest for option in IMAGE_OPTIONS))
    return [(name, options[name]) for name in names if name in options]


def collect_options(parsed: Iterable[tuple[str, str | None]]) -> dict[str, str | None]:
    """Collect parsed options into an ordered dict.

    Among repeated or mutually exclusive options the last one wins, unless their values accumulate.
    """
    options: dict[str, str | None] = {}
    for name, value in parsed:
        if pair := next((candidate for candidate in _EXCLUSIVE_PAIRS if name in candidate), None):
            options = _without(options, pair)
        earlier = options.pop(name, None)
        options[name] = _combine_repeated(name, earlier, value) if earlier and value else value
    return options


def merge_env_options(directives: ParsedOptions, env_options: Mapping[str, str | None]) -> dict[str, str | None]:
    """Override a script's options with the environment's, keeping the script's kind of memory request."""
    script_options = collect_options(directives)
    script_options = _without(
        script_options, [name for pair in _EXCLUSIVE_PAIRS if env_options.keys() & pair for name in pair]
    )
    overridden = _MEMORY_OPTIONS - script_options.keys() if script_options.keys() & _MEMORY_OPTIONS else ()
    return script_options | _without(env_options, overridden)


def resolve_options(
    defaults: Mapping[str, str | None],
    cli_options: Mapping[str, str | None],
    program: str = "sbatch",
    table: Sequence[Option] = OPTIONS,
) -> dict[str, str | None]:
    """Merge command-line options over `defaults` and return the effective options.

    Of two mutually exclusive options, the last one from the higher-precedence source is kept.
    """
    if len({*_MEMORY_OPTIONS} & cli_options.keys()) > 1:
        raise CommandError(f"{program}: fatal: --mem, --mem-per-cpu, and --mem-per-gpu are mutually exclusive.")
    options = collect_options(translate_newer_options([*defaults.items(), *cli_options.items()], program))
    never_empty = {option.dest for option in table if option.never_empty}
    if empty := next((name for name, value in options.items() if value == "" and name in never_empty), None):
        raise CommandError(f"{program}: error: Invalid --{empty.replace('_', '-')} specification", 255)
    for first, second in combinations(_MEMORY_OPTIONS, 2):
        if first in options and second in options:
            order = list(cli_options)
            loser = (
                first
                if second in cli_options and (first not in cli_options or order.index(second) > order.index(first))
                else second
            )
            options.pop(loser)
    if (options.get("exclusive") or "").lower() == "exclusive":  # The variable's form of a bare --exclusive.
        options["exclusive"] = None
    if (options.get("no_kill") or "").lower() in ("off", "no"):
        del options["no_kill"]
    return _without(options, [name for name in (NODE_COUNTS, "tres_bind", "tres_per_task") if not options.get(name)])


def inherited_options(previous: Mapping[str, str | None], explicit: Mapping[str, str | None]) -> dict[str, str | None]:
    """Return the options that a hetjob component inherits from the previous one, minus conflicting ones."""
    overridden = [
        name
        for group in (_MEMORY_OPTIONS, _REQUEUE_OPTIONS, _THREAD_OPTIONS)
        if explicit.keys() & group
        for name in group
    ]
    return {name: value for name, value in previous.items() if name in _INHERITED_OPTIONS and name not in overridden}


def without_overridden(
    defaults: Mapping[str, str | None], given: Mapping[str, str | None], program: str
) -> dict[str, str | None]:
    """Return the `defaults` that `given` neither sets, under any name, nor excludes. Raises CommandError."""
    names = {*given, *dict(translate_newer_options(given.items(), program))}
    groups = _MEMORY_OPTIONS, ("cpus_per_task", "cpus_per_gpu"), *_EXCLUSIVE_PAIRS
    return _without(defaults, names.union(*(group for group in groups if names.intersection(group))))


def memory_conflict_warning(defaults: Mapping[str, str | None], cli_options: Mapping[str, str | None]) -> str | None:
    """Return a warning if `defaults` has conflicting memory options and the command line has none."""
    requested = [f"--{name.replace('_', '-')}" for name in _MEMORY_OPTIONS if name in defaults]
    if len(requested) < 2 or cli_options.keys() & {*_MEMORY_OPTIONS}:
        return None
    return f"Warning: {' and '.join(requested)} are mutually exclusive; using only {requested[0]}"


def _without(options: Mapping[str, str | None], names: Container[str]) -> dict[str, str | None]:
    """Return a copy of `options` without the keys in `names`."""
    return {name: value for name, value in options.items() if name not in names}


def _env_var_applies(variable: str, value: str, argument: Argument) -> bool:
    """Return whether an environment variable with this value turns its command-line option on.

    A false value leaves a flag off, except for the few variables whose value Slurm ignores. An empty value does not set
    an option that requires an argument.
    """
    if argument is Argument.NONE:
        return variable in _PRESENCE_ONLY_ENV_VARS or not is_false_value(value)
    return bool(value) or argument is Argument.OPTIONAL


def _combine_repeated(name: str, earlier: str, later: str) -> str:
    """Return the value of a repeated option, which is normally the later one.

    Container mounts and variables accumulate, as do mail types unless one is NONE.
    `verbose` combines with another --mem-bind value.
    """
    if name == "mail_type" and "NONE" not in f"{earlier},{later}".upper().split(","):
        return f"{earlier},{later}"
    if name in ("container_mounts", "container_env"):
        return f"{earlier},{later}"
    if name == "mem_bind" and "verbose" in (earlier.lower(), later.lower()):
        return f"verbose,{earlier if later.lower() == 'verbose' else later}"
    return later
