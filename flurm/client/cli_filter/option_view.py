"""A command's options as cli_filter.lua reads and writes them: strings in the formats of Slurm 26.05."""

import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from flurm.client.formatting import format_time
from flurm.client.help import command_options
from flurm.client.job_fields.parsers import parse_duration_min, parse_size_mib, parse_time_value
from flurm.client.options import Argument, ParsedOptions
from flurm.client.sbatch.options import collect_options
from flurm.client.unsupported_options import UNSUPPORTED_OPTIONS
from flurm.slurm.gres_spelling import GresSpelling, respell
from flurm.slurm.times import format_full_duration
from protocol.constants import INFINITE

_UNSET = {
    name: text
    for text, names in {
        "unset": "core-spec exclusive extra-node-info get-user-env gres-flags jobid kill-on-invalid-dep mem-bind "
        "no-kill oom-kill-step overlap requeue resv-ports segment switches thread-spec x11 "
        "async external-launcher ignore-signals mem-update no-allocate parsable stepmgr wait-for-children",
        "-2": "cores-per-socket kill-on-bad-exit nice ntasks-per-core ntasks-per-gpu ntasks-per-node "
        "ntasks-per-socket relative sockets-per-node threads-per-core",
        "0": "cpus-per-gpu cpus-per-task immediate kill-command priority quiet verbose",
        "-1": "mincpus", "1": "ntasks", "1-0": "nodes", "99": "gid uid", "65534": "wait-all-nodes", "0@0": "signal",
        "Unknown": "begin deadline", "NONE": "mail-type", "NotSet": "profile",
    }.items()
    for name in names.split()
}  # fmt: skip
"""Slurm's placeholders for absent options. Other flags read as "unset", and other options as nil."""
_OF_OTHER_COMMANDS = frozenset({
    "array", "batch", "bcast", "bell", "cpu-bind", "disable-status", "epilog", "exact", "export", "export-file",
    "het-group", "ignore-pbs", "label", "mpi", "multi-prog", "no-bell", "no-requeue", "no-shell", "overlap",
    "preserve-env", "prolog", "propagate", "pty", "quit-on-interrupt", "relative", "requeue", "task-epilog",
    "task-prolog", "test-only", "unbuffered", "wait", "wrap", "bcast-exclude", "compress", "msg-timeout", "send-libs",
    "slurmd-debug", "threads", "treewidth",
})  # fmt: skip
"""Options that read as "invalid-context" in a command that lacks them."""
_OPPOSITES = {
    "exclusive": "oversubscribe",
    "oversubscribe": "exclusive",
    "requeue": "no_requeue",
    "no_requeue": "requeue",
}
_WITHOUT_ARGUMENT = {"immediate": "1", "kill_on_bad_exit": "1", "nice": "100", "pty": "", "quiet": "1", "verbose": "1"}
_WITHOUT_ARGUMENT |= {dest: dest.replace("_", "-") for dest in _OPPOSITES}


class OptionView:
    """The options of one job component, by long name. `changes` lists the script's assignments."""

    def __init__(self, command: str, values: Mapping[str, str | None], spelling: GresSpelling) -> None:
        """Present `values`, which are keyed like the results of the command's parser."""
        self.values = dict(values)
        self.changes: ParsedOptions = []
        self._command, self._spelling = command, spelling
        self._options = {name: option for option in command_options(command) for name in option.longs}

    def get(self, name: str) -> str | None:
        """Return an option's text, or Slurm's placeholder if it is absent."""
        option = self._options.get(name)
        if option is None:
            return "invalid-context" if name in _OF_OTHER_COMMANDS else _UNSET.get(name)
        for dest in option.dest, _OPPOSITES.get(option.dest, ""):
            if dest in self.values:
                value = self.values[dest]
                if value is None or (dest == option.dest and option.argument is Argument.NONE):
                    return _WITHOUT_ARGUMENT.get(dest, "set")
                with suppress(ValueError):  # The command reports an invalid value later.
                    return value and _normalize(dest, value, self._spelling)
                return value
        if name == "chdir" and self._command != "salloc":
            return str(Path.cwd())
        return _UNSET.get(name, "unset" if option.argument is Argument.NONE else None)

    def set(self, name: str, text: str) -> None:
        """Set an option as if it ended the command line. As in Slurm, an unknown name is ignored.

        Raises ValueError for an option that only Slurm's command has.
        """
        option = self._options.get(name)
        if option is None and name in UNSUPPORTED_OPTIONS.get(self._command, ()):
            raise ValueError(f"cli_filter.lua sets --{name}, which FLURM's {self._command} does not support")
        if option is None or (option.dest in self.values and text == self.get(name)):
            return
        is_bare = option.argument is Argument.OPTIONAL and text in ("", "set", name)
        self.changes.append((option.dest, None if is_bare or option.argument is Argument.NONE else text))
        self.values = collect_options([*self.values.items(), self.changes[-1]])

    def given(self) -> dict[str, str | None]:
        """Return the text of each option that is set."""
        names = {option.longs[0] for option in self._options.values() if option.dest in self.values}
        return {name: self.get(name) for name in sorted(names)}


def _normalize(dest: str, value: str, spelling: GresSpelling) -> str | None:
    """Return an option's value as Slurm prints it after parsing it. Raises ValueError."""
    match dest:
        case "time" | "time_min":
            minutes = parse_duration_min(value, 0)
            return "UNLIMITED" if minutes in (0, INFINITE) else format_full_duration(minutes * 60)
        case "mem" | "mem_per_cpu" | "mem_per_gpu" | "tmp":
            return _format_size(parse_size_mib(value, 0))
        case "begin" | "deadline":
            return format_time(parse_time_value(value, time.time()))
        case "gres" if value.lower() != "none":
            items = (item if item.startswith(("gres:", "gres/")) else f"gres/{item}" for item in value.split(","))
            return respell(dest, ",".join(items), spelling)
        case "chdir":
            return value if value.startswith("/") else f"{Path.cwd()}/{value}"
        case "mail_type":
            return value.upper()
        case "open_mode":
            return value[0].lower()
        case "exclusive":
            return value.lower()
    return value


def _format_size(mib: int) -> str:
    """Format a size in the largest unit that divides it. Slurm omits M, and prints zero as `0?`."""
    for unit, factor in ("T", 1 << 20), ("G", 1 << 10):
        if mib and not mib % factor:
            return f"{mib // factor}{unit}"
    return str(mib or "0?")
