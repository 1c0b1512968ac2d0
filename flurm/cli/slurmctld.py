"""`flurm slurmctld`: run the controller with slurmctld's command line and signals.

It finds slurm.conf as slurmctld does, switches to SlurmUser after loading its keys and opening its sockets, and returns
to the caller once it is serving. Slurm's -R, -r and -i have no effect: either all state is recovered or startup fails.
See docs/administration/migrating-from-slurm.md.
"""

import sys
from pathlib import Path

from flurm.cli.daemons import early_signals
from flurm.cli.daemons.options import (
    SLURMCTLD,
    DaemonUsageError,
    SlurmctldOptions,
    handle_help_and_version,
    parse_daemon_args,
    parse_int_option,
    report_usage_error,
)
from flurm.cli.daemons.startup_imports import importing_daemon_code

SHORT_OPTIONS = "cDf:hiL:n:qRrsvV"
"""In getopt(3) syntax."""
USAGE = """\
Usage: slurmctld [OPTIONS]
  -c          Start with empty state. Job IDs continue, and the old state is moved to the directory `cleared`.
  -D          Stay in the foreground and log to standard error as well.
  -f FILE     Read this slurm.conf instead of $SLURM_CONF or /etc/slurm/slurm.conf.
  -h, --help  Print this help and exit.
  -i          Replace a running controller even if no_quick_restart is set.
  -r, -R      Accepted but ignored: all state is always recovered.
  -L FILE     Log to this file instead of SlurmctldLogFile.
  -n VALUE    Run at this nice value.
  -q          Log less; may be repeated.
  -s          Use StateSaveLocation as the working directory instead of the log directory.
  --systemd   Stay in the foreground as a systemd Type=notify service, without a pid file.
  -v          Log more; may be repeated.
  -V          Print the version and exit.

Example:
  flurm slurmctld -D -f /etc/slurm/slurm.conf
"""


def main(argv: list[str] | None = None) -> int:
    """Run the controller. Return 0 after a requested shutdown, -h or -V, and 1 otherwise."""
    try:
        parsed = parse_daemon_args(sys.argv[1:] if argv is None else argv, SHORT_OPTIONS, ("systemd",))
        options = _build_options(parsed)
    except DaemonUsageError as error:
        return report_usage_error(SLURMCTLD, USAGE, error)
    if handle_help_and_version(parsed, USAGE):
        return 0
    early_signals.defer_signals()
    with importing_daemon_code():
        from flurm.cli.daemons.controller import run
        from flurm.upgrade import handover

    handover.record_invocation("slurmctld", *(sys.argv[1:] if argv is None else argv))
    return run(options)


def _build_options(parsed: list[tuple[str, str]]) -> SlurmctldOptions:
    """Convert getopt's (flag, value) pairs to slurmctld's options. Raises DaemonUsageError."""
    flags, values = [flag for flag, _ in parsed], dict(parsed)
    return SlurmctldOptions(
        slurm_conf=values.get("-f"),
        foreground="-D" in values or "--systemd" in values,
        clear_state="-c" in values,
        log_file=Path(values["-L"]).absolute() if "-L" in values else None,
        nice=parse_int_option("-n", values.get("-n", "0")),
        verbosity=flags.count("-v") - flags.count("-q"),
        chdir_to_state="-s" in values,
        replaces_daemon="-i" in values,
        systemd="--systemd" in values,
    )


if __name__ == "__main__":
    sys.exit(main())
