"""`flurmdbd` and `flurm slurmdbd`: the replacement for slurmdbd. See docs/administration/accounting.md."""

import sys

from flurm.cli.daemons import early_signals
from flurm.cli.daemons.options import (
    SLURMDBD,
    DaemonUsageError,
    SlurmdbdOptions,
    handle_help_and_version,
    parse_daemon_args,
    parse_int_option,
    report_usage_error,
)
from flurm.cli.daemons.startup_imports import importing_daemon_code
from flurm.util.output_errors import run_and_flush
from flurm.util.signal_reset import reset_inherited_signals

USAGE = """\
Usage: slurmdbd [OPTIONS]
Run the accounting daemon. It reads slurmdbd.conf from the directory of $SLURM_CONF, or from /etc/slurm.
  -D          Stay in the foreground and log to standard error as well.
  -h, --help  Print this help and exit.
  -n VALUE    Run at this nice value.
  -R[NAMES]   Accepted but ignored: the order of associations is computed for each query and needs no reset.
  -s          Use the log directory as the working directory, even with -D.
  -v          Log more; may be repeated.
  -V          Print the version and exit.

Example:
  flurmdbd -D -v
"""


def main(argv: list[str] | None = None) -> int:
    """Run the accounting daemon. Return 0 after a requested shutdown, -h or -V, and 1 otherwise."""
    if argv is None:
        reset_inherited_signals()
    return run_and_flush(lambda: _parse_and_run(sys.argv[1:] if argv is None else argv))


def _parse_and_run(argv: list[str]) -> int:
    """Parse slurmdbd's command line, run the accounting daemon and return its exit status."""
    arguments = [arg for arg in argv if not arg.startswith("-R")]
    try:
        parsed = parse_daemon_args(arguments, "Dhn:RsvV", ())
        values = dict(parsed)
        nice = parse_int_option("-n", values.get("-n", "0"))
    except DaemonUsageError as error:
        return report_usage_error(SLURMDBD, USAGE, error)
    if handle_help_and_version(parsed, USAGE):
        return 0
    early_signals.defer_signals()
    with importing_daemon_code():
        from flurm.cli.daemons.accounting import run

    return run(SlurmdbdOptions("-D" in values, nice, parsed.count(("-v", "")), "-s" in values or "-D" not in values))


if __name__ == "__main__":
    sys.exit(main())
