"""Clocks: a credential is good for minutes, so the hosts of a cluster have to agree on the time."""

from __future__ import annotations

from collections.abc import Iterator

from flurm.cli.doctor.findings import Finding, failure, ok, warning
from flurm.cli.doctor.place import Place
from flurm.portable.kernel import is_clock_kept

NEAR_S = 5
_ADVICE = "synchronize every host's clock with NTP: run `timedatectl set-ntp true`, or install chrony"


def check(place: Place) -> Iterator[Finding]:
    """Findings about clocks."""
    off = [each for each in place.answers if abs(each.ahead_s) > NEAR_S]
    if is_clock_kept():
        yield ok("this host's clock is synchronized by NTP")
    elif place.other_hosts:
        yield warning("this host's clock is not synchronized", _ADVICE)
    elif not off:
        yield ok("a single-machine cluster needs no clock synchronization")
    limit_s = place.meant.munge_ttl
    for answer in off:
        off_s = abs(answer.ahead_s)
        how = f"{off_s:.0f} s {'ahead of' if answer.ahead_s > 0 else 'behind'} this host's clock"
        say = failure if off_s > limit_s / 2 else warning
        yield say(f"the clock of {answer.where} is {how}; authentication fails at a difference of {limit_s} s", _ADVICE)
