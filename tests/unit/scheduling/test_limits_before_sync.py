"""Tests for a controller that has jobs, as after an import, before its accounting daemon has responded."""

import pytest

from flurm.core.records.registry import ClusterRecord as Known
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.parametrize(("enforced", "before"), [("limits", "PENDING PENDING"), ("associations", "RUNNING RUNNING")])
def test_jobs_do_not_start_until_enforced_limits_are_known(enforced, before):
    site = SchedulingSite(f"AccountingStorageEnforce={enforced}", "AccountingStoragePort=6819")
    site.set_limits("physics", max_jobs=1)
    jobs = site.run(), site.run()
    assert site.states(*jobs) == before
    site.put_rows(Known("here"))
    assert site.states(*jobs) == ("RUNNING PENDING" if enforced == "limits" else before)
