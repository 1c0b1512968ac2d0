"""`flurmdbd` and `flurm slurmdbd`: the replacement for slurmdbd. See docs/administration/flurmdbd.md."""

from __future__ import annotations

import sys

from flurm.cli.daemons import early_signals
from flurm.cli.daemons.options import SLURMDBD, BadUsage, SlurmdbdOptions, asked_to_print, bad_usage, number, parse
from flurm.inherited import hear_signals
from flurm.streams import to_the_end

__all__ = ["main"]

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
    """Run the daemon; returns its exit status: 0 ended as asked, or printed what was asked for, 1 anything else."""
    if argv is None:
        hear_signals()
    return to_the_end(lambda: _run(sys.argv[1:] if argv is None else argv))


def _run(words: list[str]) -> int:
    arguments = [each for each in words if not each.startswith("-R")]
    try:
        given = parse(arguments, "Dhn:RsvV", ())
        values = dict(given)
        nice = number("-n", values.get("-n", "0"))
    except BadUsage as error:
        return bad_usage(SLURMDBD, USAGE, error)
    if asked_to_print(given, USAGE):
        return 0
    early_signals.put_off()
    from flurm.cli.daemons.accounting import run

    return run(SlurmdbdOptions("-D" in values, nice, given.count(("-v", "")), "-s" in values or "-D" not in values))


if __name__ == "__main__":
    sys.exit(main())
