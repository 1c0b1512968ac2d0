"""Advice for the user. Hints follow Slurm's error messages only at a terminal, so that scripts never see them."""

import re
import sys
from collections.abc import Iterable


def terminal_hint(line: str) -> str:
    """Return `line` preceded by a newline if stderr is a terminal, or an empty string otherwise."""
    return f"\n{line}" if sys.stderr.isatty() else ""


def did_you_mean(typed: str, known: Iterable[str]) -> str:
    """Return a "Did you mean" line with the closest known word, to append to an error message.

    The result is empty if no word is close or stderr is not a terminal.
    """
    from flurm.config.errors import closest_match

    suggestion = closest_match(typed, known)
    return terminal_hint(f"Did you mean '{suggestion}'?") if suggestion else ""


def for_laptop(advice: str) -> str:
    """Adapt the controller's advice to a computer that has only `flurm`, and reaches only the gateway."""
    advice = re.sub(
        r"`(scontrol show (?:topology|burst)|sacctmgr [^`]*)`", r"`flurm \1` on a host of the cluster", advice
    )
    return re.sub(r"`(?=(?:scontrol|scancel|squeue|sinfo|sacct) )", "`flurm ", advice)
