"""Helpers that `compat/scheduling/test_scenarios.py` shares with other test modules."""

import pytest

from tests.support.accounting.sandbox import accounting_skip_reason
from tests.support.scheduling import scenario


def assert_matches_golden(name, release, daemons, **options):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    expected = scenario.golden_path(name, release).read_text()
    with scenario.cluster_for_scenario(name, daemons, release) as cluster:
        assert scenario.run_scenario(name, cluster, expected, **options) == expected
