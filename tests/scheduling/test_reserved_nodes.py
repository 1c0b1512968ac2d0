"""A job in a reservation has the nodes of that one alone."""

import pytest

from flurm.core.records.enums import Refusal
from tests.scheduling.site import Site


@pytest.mark.parametrize("asked", [{"required_nodes": "n2"}, {"excluded_nodes": "n1"}, {"num_tasks": 3}])
def test_what_its_nodes_can_never_give_is_refused_unless_jobs_may_leave_it(asked):
    site, lenient = Site(), Site()
    site.reserve(nodes="n1")
    lenient.reserve(nodes="n1", flags="FLEX")
    assert site.submit(reservation="r", **asked) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    assert lenient.job(lenient.submit(reservation="r", **asked)).is_pending
    assert site.job(site.submit(reservation="r", required_nodes="n1")).is_pending
