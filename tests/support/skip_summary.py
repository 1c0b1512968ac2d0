"""The last lines of a test run: what was skipped, and how to enable it."""

from collections import Counter

ADVICE = (
    "Most skipped tests need root on Debian 12, where `make slurm` installs the packages and `make roots` adds Slurm "
    "24.11 and 26.05. `pytest -rs` names each test."
)


def summarize_skips(reports) -> list[str]:
    """Return one line for each reason, the most frequent last, and then the advice."""
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in reports)
    return [*(f"{count:5} {reason}" for reason, count in reversed(reasons.most_common())), ADVICE]
