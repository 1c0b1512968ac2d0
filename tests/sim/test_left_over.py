"""The daemon of a machine that was a node, and is still there."""

import pytest

from actors.net.doubts import Doubts
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.nodes import NodeFacts
from tests.core.test_steps import Job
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
    ids=["its own daemon", "one that begins with its jobs", "another, while its own is silent"],
)
def test_a_cloud_node_follows_a_daemon_to_another_address(said, answers):
    site = Site()
    site.answers = answers
    site.beats(2, reached_at=ELSEWHERE, **said)
    assert site.node.address == ELSEWHERE[0]


def test_an_instance_that_begins_after_its_successor_takes_no_jobs_from_that():
    site = Site()
    address = site.node.address
    site.beats(1, startup=True, start_s=2, jobs=(), reached_at=ELSEWHERE)
    site.beats(2)
    job = site.core.cluster.jobs[site.job_id]
    assert (site.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)
    assert "a second daemon at 10.0.0.9" in site.failing


def test_but_has_the_node_as_soon_as_nobody_answers_at_its_address():
    site = Site()
    site.answers = False
    site.says(startup=True, start_s=2, jobs=(), reached_at=ELSEWHERE)
    site.system.sleep(0.1)
    site.answers, site.own_word = True, {"start_s": 2, "jobs": ()}
    assert site.beats(1) == [True]
    assert (site.node.address, site.failing) == (ELSEWHERE[0], "")


def test_a_machine_whose_daemon_is_stopped_keeps_the_node_and_its_jobs():
    site = Site()
    address, late = site.node.address, {"start_s": 2, "jobs": (), "reached_at": ELSEWHERE}
    site.answers, site.more = False, {"has_machine": True}
    site.beats(1, startup=True, **late)
    site.beats(1, unheard=True, **late)
    site.answers = True
    assert site.beats(2, unheard=True, **late)[-1]
    job = site.core.cluster.jobs[site.job_id]
    assert (site.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)


@pytest.mark.parametrize(("has_machine", "beats"), [(False, 2), (True, 6)])
def test_but_not_when_it_is_gone_or_the_node_down(has_machine, beats):
    site = Site()
    site.answers, site.more = False, {"has_machine": has_machine}
    site.beats(beats, unheard=True, start_s=2, jobs=(), reached_at=ELSEWHERE)
    assert site.node.address == ELSEWHERE[0]


def test_nor_when_its_address_has_gone_to_another_nodes_daemon():
    site = Site()
    address, late = site.node.address, {"start_s": 2, "jobs": (), "reached_at": ELSEWHERE}
    site.registers = False
    site.beats(1, startup=True, **late)
    assert site.node.address == address
    site.beats(6, unheard=True, **late)
    assert site.node.address == ELSEWHERE[0]
    assert site.core.cluster.jobs[site.job_id].restarts == 1


@pytest.mark.parametrize("own_has_it", [False, True])
def test_a_step_that_is_counted_on_is_spared_where_the_nodes_own_daemon_lacks_it(own_has_it):
    job, doubts = Job(), Doubts()
    steps = ((job.id, job.step(tasks=2, nodes=2).id),)
    own = c.RegisterNode("n2", job.cluster.nodes["n2"].facts, now_s=0, steps=steps if own_has_it else ())
    facts = NodeFacts(cpus=2, real_memory_mib=1000, daemon_start_s=77)
    other = c.RegisterNode("n2", facts, now_s=0, jobs=(job.id, 99), steps=(*steps, (99, 0)), unheard=True)
    doubts.check(other)
    spared = None if own_has_it else str(job.id)
    assert doubts.answer_to(other, own, job.cluster) == Rejected(Refusal.DUPLICATE_JOB_ID, spared)
