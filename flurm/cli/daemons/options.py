"""Command-line parsing and early error reporting for slurmctld, slurmd and slurmdbd."""

import getopt
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.client.version import VERSION_TEXT
from flurm.util.os_errors import format_os_error

SLURMCTLD, SLURMD, SLURMDBD = "slurmctld", "slurmd", "slurmdbd"
CONFIG_TIMEOUT_S = 60.0
"""How long to wait for a missing configuration file, as Slurm does. Its file system may be mounted late."""
_POLL_S = 0.2


class SlurmctldOptions(NamedTuple):
    """The parsed command-line options of slurmctld."""

    slurm_conf: str | None = None
    foreground: bool = False
    clear_state: bool = False
    log_file: Path | None = None
    nice: int = 0
    verbosity: int = 0
    chdir_to_state: bool = False
    systemd: bool = False
    replaces_daemon: bool = False
    """Whether -i overrides SlurmctldParameters=no_quick_restart."""


class SlurmdbdOptions(NamedTuple):
    """The parsed command-line options of slurmdbd."""

    foreground: bool
    nice: int
    verbosity: int
    chdir_to_log: bool


class SlurmdOptions(NamedTuple):
    """The parsed command-line options of slurmd."""

    slurm_conf: str | None = None
    conf_server: str | None = None
    node_name: str | None = None
    foreground: bool = False
    log_file: Path | None = None
    nice: int = 0
    verbosity: int = 0
    chdir_to_spool: bool = False
    is_dynamic: bool = False
    dynamic_conf: str = ""
    systemd: bool = False
    labels: tuple[str, str, str] = ("", "", "")
    """The Extra, InstanceId and InstanceType with which the node registers."""
    reports_reboot: bool = False
    parameters: tuple[str, ...] = ()
    """The SlurmdParameters flags that are added to those of slurm.conf."""


class DaemonUsageError(Exception):
    """A daemon's command line is invalid."""


def parse_daemon_args(
    argv: Sequence[str],
    short_options: str,
    long_options: Sequence[str] = (),
    unsupported: Mapping[str, str] | None = None,
) -> list[tuple[str, str]]:
    """Parse `argv` into (option, value) pairs as getopt(3) does. Raises DaemonUsageError.

    `unsupported` maps the names of rejected options, without dashes, to their error messages.
    """
    try:
        options, rest = getopt.getopt(list(argv), short_options, [*long_options, "help"])
    except getopt.GetoptError as error:
        raise DaemonUsageError((unsupported or {}).get(error.opt, str(error))) from None
    if rest:
        raise DaemonUsageError(f"unexpected argument {rest[0]}")
    return options


def parse_int_option(option: str, text: str) -> int:
    """Parse an option's value as an integer. Raises DaemonUsageError."""
    try:
        return int(text)
    except ValueError:
        raise DaemonUsageError(f"option {option} requires a number, not {text!r}") from None


def handle_help_and_version(options: Sequence[tuple[str, str]], usage: str) -> bool:
    """Print the usage or version if an option requests it, and return whether one did."""
    flags = {flag for flag, _ in options}
    if "--help" in flags:
        print(usage, end="")
    elif "-h" in flags:  # Slurm's daemons print this to stderr.
        print(usage, end="", file=sys.stderr)
    elif flags & {"-V", "--version"}:
        print(VERSION_TEXT)
    else:
        return False
    return True


def report_usage_error(name: str, usage: str, error: DaemonUsageError) -> int:
    """Print a usage error and the usage text to stderr, and return exit status 1."""
    print(f"{name}: {error}\n{usage}", end="", file=sys.stderr)
    return 1


def report_fatal_error(name: str, error: Exception) -> int:
    """Print all the reasons for a startup failure to stderr, and return exit status 1."""
    description = format_os_error(error) if isinstance(error, OSError) else str(error)
    *first, last = [str(problem) for problem in getattr(error, "all", ())] or [description]
    for problem in first:
        print(f"{name}: error: {problem}", file=sys.stderr)
    print(f"{name}: fatal: {last}", file=sys.stderr)
    return 1


def wait_for_file(name: str, path: Path) -> None:
    """Wait for a configuration file to appear, printing a notice under the daemon's `name`.

    Raises FileNotFoundError on timeout.
    """
    if path.exists():
        return
    print(
        f"{name}: error: {path} does not exist; waiting for it up to {CONFIG_TIMEOUT_S:g} s",
        file=sys.stderr,
        flush=True,
    )
    deadline_s = time.monotonic() + CONFIG_TIMEOUT_S
    while not path.exists():
        if time.monotonic() > deadline_s:
            raise FileNotFoundError(
                f"{path}: there is no such file; specify the path of slurm.conf with -f or SLURM_CONF"
            )
        time.sleep(_POLL_S)
