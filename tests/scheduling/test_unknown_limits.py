"""A controller that begins with jobs, as after an import, and has not heard from its accounting daemon yet."""

import pytest

from flurm.core.records.registry import Site as Known
from tests.scheduling.site import Site


@pytest.mark.parametrize(("enforced", "before"), [("limits", "PENDING PENDING"), ("associations", "RUNNING RUNNING")])
def test_no_job_starts_free_of_limits_that_are_not_told_yet(enforced, before):
    site = Site(f"AccountingStorageEnforce={enforced}", "AccountingStoragePort=6819")
    site.limit("physics", max_jobs=1)
    jobs = site.run(), site.run()
    assert site.states(*jobs) == before
    site.rows(Known("here"))
    assert site.states(*jobs) == ("RUNNING PENDING" if enforced == "limits" else before)
