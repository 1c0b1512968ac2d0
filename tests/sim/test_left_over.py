"""The daemon of a machine that was a node, and is still there."""

import pytest

from flurm.core.records.enums import JobState
from tests.sim.test_doubts import Site

ELSEWHERE = ("10.0.0.9", "elsewhere")


@pytest.mark.parametrize("is_unheard", [True, False], ids=["it hears of nobody", "it answers an old question"])
def test_an_instance_that_was_replaced_does_not_take_its_cloud_node_back(is_unheard):
    site = Site()
    address = site.node.address
    site.beats(3, unheard=is_unheard, start_s=2, jobs=(), reached_at=ELSEWHERE)
    job = site.core.cluster.jobs[site.job_id]
    assert (site.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)


@pytest.mark.parametrize(
    ("said", "answers"),
    [({"unheard": True}, True), ({"startup": True, "start_s": 2}, True), ({"unheard": True, "start_s": 2}, False)],
    ids=["its own daemon", "one that begins", "another, while its own is silent"],
)
def test_a_cloud_node_follows_a_daemon_to_another_address(said, answers):
    site = Site()
    site.answers = answers
    site.beats(2, reached_at=ELSEWHERE, **said)
    assert site.node.address == ELSEWHERE[0]
