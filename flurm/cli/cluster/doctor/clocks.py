"""Doctor checks of clock synchronization, which is needed because credentials expire within minutes."""

from collections.abc import Iterator

from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, failure, ok, warning
from flurm.portable.kernel import is_clock_synchronized

MAX_SKEW_S = 5
NTP_ADVICE = "synchronize every host's clock with NTP: run `timedatectl set-ntp true`, or install chrony"


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on NTP synchronization and the clock skew to each controller."""
    skewed = [result for result in context.pings if abs(result.ahead_s) > MAX_SKEW_S]
    if is_clock_synchronized():
        yield ok("this host's clock is synchronized by NTP")
    elif context.other_hosts:
        yield warning("this host's clock is not synchronized", NTP_ADVICE)
    elif not skewed:
        yield ok("a single-machine cluster needs no clock synchronization")
    limit_s = context.client_config.munge_ttl
    for ping in skewed:
        skew_s = abs(ping.ahead_s)
        skew_text = f"{skew_s:.0f} s {'ahead of' if ping.ahead_s > 0 else 'behind'} this host's clock"
        make_finding = failure if skew_s > limit_s / 2 else warning
        yield make_finding(
            f"the clock of {ping.address} is {skew_text}; authentication fails at a difference of {limit_s} s",
            NTP_ADVICE,
        )
