"""A test run ends with the reasons for its skips."""

from types import SimpleNamespace

from tests.support.skip_summary import ADVICE, summarize_skips


def test_skips_are_counted_by_reason():
    reasons = "needs root", "needs gcc", "needs root"
    reports = [SimpleNamespace(longrepr=("test_x.py", line, f"Skipped: {text}")) for line, text in enumerate(reasons)]
    assert summarize_skips(reports) == ["    1 needs gcc", "    2 needs root", ADVICE]
