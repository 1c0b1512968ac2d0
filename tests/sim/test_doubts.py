"""Nodes that answer and do not register, or register and do not answer."""

import re

import pytest
from msgspec.structs import replace

from actors.messages import Carry, NodeRequest
from actors.net import agent
from flurm.core import commands as c
from flurm.core.effects import Done, LaunchBatch, Rejected
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Refusal
from flurm.core.records.gres import Device, Grant
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.tables import put_node
from flurm.otp import GenServer, NoReply, Ok
from tests.core.world import ROOT, World
from tests.sim.test_found import Answering, watching

BEAT_S = 7.001


class Passing(GenServer):
    """As the job manager, which leaves the answer to the node manager."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        self.cast("flurm_node_manager", NodeRequest(request, sender))
        return NoReply(state)


class Site(Answering):
    """A node manager, and agents that play the flurmd of n1."""

    def __init__(self, *, is_flurm=True):
        self.core, self.is_flurm = World(nodes=1), is_flurm
        self.answers = self.registers = self.takes_launches = True
        self.own_word, self.is_too_large, self.more = {}, False, {}
        self.core.do(self.registration())
        self.job_id = self.core.start()
        self.system, self.committed = watching(self.core.cluster, self, heartbeat_timeout=21_000), 0

    def registration(self, start_s=1, boot_s=0, **said):
        facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=self.is_flurm, daemon_start_s=start_s, boot_s=boot_s)
        return c.RegisterNode("n1", facts, now_s=self.core.now_s, since_s=2**31, **{"jobs": self.node.jobs} | said)

    def says(self, **said):
        self.system.cast("flurm_node_manager", NodeRequest(self.registration(**said), None))

    def start(self, task, attempt, cluster, tell):
        reached = self.answers and (self.takes_launches or task.kind is not agent.Kind.LAUNCH)
        asks = task.kind is agent.Kind.REGISTER or (task.kind is agent.Kind.PING and self.node.state is NodeState.DOWN)
        if reached and asks and self.registers:
            self.says(**{"startup": not self.is_flurm} | self.own_word)
        error, is_too_large = "" if reached else "timed out", self.is_too_large and not reached
        tell(
            agent.Sent(
                task, attempt, reached=reached, done=reached, error=error, is_too_large=is_too_large, **self.more
            )
        )

    @property
    def node(self):
        return self.core.cluster.nodes["n1"]

    @property
    def failing(self):
        return self.system.env.failures.lasting().get("nodes", "")

    def launch(self):
        job_id = self.core.submit()
        self.core.schedule()
        self.system.env.published.cluster = self.core.cluster
        self.system.cast("flurm_node_manager", Carry((LaunchBatch(job_id),)))
        return job_id

    def beats(self, count, **said):
        """Whether the node was up after each; at each a daemon registers with what is `said`."""
        seen = []
        for _ in range(count):
            if said:
                self.says(**said)
            self.system.sleep(BEAT_S)
            told = self.system.call("flurm_consensus", "told")
            for command in (each.token.command for each in told[self.committed :]):
                assert not re.search(b"unheard|sender", c.encode(command)), "older controllers could not read it"
                self.core.do(command)
            self.committed, self.system.env.published.cluster = len(told), self.core.cluster
            seen.append(self.node.is_up)
        return seen


def test_a_node_that_cannot_be_reached_is_set_down_though_it_registers():
    site = Site()
    site.answers = False
    assert site.beats(8, unheard=True) == [False] * 8
    assert (site.node.state, site.failing) == (
        NodeState.DOWN,
        "n1: the node daemon is running, but the controller cannot reach it (timed out)",
    )
    site.answers = True
    site.beats(3, unheard=True)
    assert not site.node.flags & NodeFlag.NO_RESPOND


@pytest.mark.parametrize("why", [{"unheard": True}, {"startup": True}, {}])
def test_a_namesake_takes_no_jobs_from_a_node(why):
    site = Site()
    assert all(site.beats(6, **why, start_s=2, jobs=()))
    job = site.core.cluster.jobs[site.job_id]
    assert (job.state, job.restarts) == (JobState.RUNNING, 0)
    assert "a second daemon" in site.failing


@pytest.mark.parametrize(
    ("own_start_s", "answers", "answer"),
    [(1, True, Rejected(Refusal.DUPLICATE_JOB_ID)), (2, True, Done()), (1, False, Done())],
    ids=["another is at the address", "it is there itself", "nobody is"],
)
def test_a_daemon_with_jobs_is_told_to_end_them_only_where_another_answers_for_its_node(own_start_s, answers, answer):
    site = Site()
    site.own_word, site.answers = {"start_s": own_start_s}, answers
    site.system.spawn(Passing, name="passing")
    assert site.system.call("passing", site.registration(start_s=2, unheard=True), 5) == answer


def test_the_administrator_is_told_where_the_namesake_is():
    site = Site()
    site.beats(2, unheard=True, sender="10.0.0.9", start_s=2, jobs=())
    assert "a second daemon at 10.0.0.9 is registering" in site.failing


@pytest.mark.parametrize("boot_s", [0, 500])
def test_and_of_the_jobs_that_flurmd_has_left_to_a_slurmd_unless_the_machine_has_booted(boot_s):
    site = Site()
    site.is_flurm = False
    site.says(startup=True, start_s=600, boot_s=boot_s, jobs=())
    site.beats(1)
    assert (f"cannot take over jobs started by flurmd (job {site.job_id})" in site.failing) is not bool(boot_s)


def test_a_daemon_that_has_begun_anew_without_its_jobs_loses_them_when_it_has_been_asked():
    site = Site()
    site.own_word = {"start_s": 2, "jobs": ()}
    assert site.beats(1, startup=True, **site.own_word) == [True]
    assert (site.core.cluster.jobs[site.job_id].restarts, site.failing) == (1, "")


def test_a_node_that_only_has_a_shorter_heartbeat_is_in_no_doubt():
    site = Site()
    assert all(site.beats(45, unheard=True)) and not site.failing


@pytest.mark.parametrize(("said", "within"), [({"unheard": True}, 3), ({}, 22)])
def test_a_node_for_which_another_daemon_answers_gets_no_jobs_until_it_registers(said, within):
    site = Site()
    site.registers = False
    assert site.beats(within + 30, **said) == [True] * within + [False] * 30
    assert "the node does not register" in site.failing
    assert site.core.cluster.jobs[site.job_id].state is JobState.RUNNING
    site.registers = True
    assert all(site.beats(3))


def test_slurmd_is_believed_as_slurmctld_believes_it():
    site = Site(is_flurm=False)
    site.registers = False
    assert all(site.beats(30))


@pytest.mark.parametrize("answers", [True, False])
def test_a_launch_that_never_arrives_is_told_of_where_heartbeats_do(answers):
    site = Site()
    site.answers, site.takes_launches = answers, False
    job_id = site.launch()
    site.beats(3)
    assert (f"not the launch of job {job_id}" in site.failing) is answers


@pytest.mark.parametrize("is_flurm", [True, False])
def test_a_job_whose_launch_never_arrives_waits_again_and_its_node_gets_no_other_for_a_while(is_flurm):
    site = Site(is_flurm=is_flurm)
    site.takes_launches, site.own_word = False, {"jobs": (site.job_id,)}
    job_id = site.launch()
    assert site.beats(70) == [True] * 3 + [False] * 60 + [True] * 7
    jobs = site.core.cluster.jobs
    assert (jobs[job_id].state, jobs[site.job_id].state) == (JobState.PENDING, JobState.RUNNING)


@pytest.mark.parametrize("is_flurm", [True, False])
def test_a_script_that_is_too_large_for_the_line_costs_other_jobs_no_node(is_flurm):
    site = Site(is_flurm=is_flurm)
    site.takes_launches, site.is_too_large, site.own_word = False, True, {"jobs": (site.job_id,)}
    job_id = site.launch()
    assert all(site.beats(6))
    assert site.core.cluster.jobs[job_id].state is JobState.PENDING
    assert f"too slow to send the node the script and environment of job {job_id}" in site.failing


def shunned():
    site = Site()
    site.takes_launches, site.own_word = False, {"jobs": (site.job_id,)}
    site.launch()
    assert not site.beats(5)[-1]
    return site


@pytest.mark.parametrize(
    ("states", "user_id", "is_back"),
    [(["idle"], ROOT, True), (["drain", "resume"], ROOT, True), (["resume"], ROOT, False), (["idle"], 1001, False)],
)
def test_a_node_that_is_set_aside_is_tried_anew_when_the_administrator_puts_it_into_service(states, user_id, is_back):
    site = shunned()
    assert "scontrol update nodename=n1 state=idle" in site.failing
    for state in states:
        order = c.UpdateNode(user_id, "n1", state, reason="cable" if state == "drain" else None, now_s=site.core.now_s)
        site.system.cast("flurm_node_manager", NodeRequest(order, None))
        site.beats(1)
    assert site.beats(3) == [is_back] * 3


def test_or_when_its_daemon_is_restarted_though_that_has_to_be_asked():
    site = shunned()
    site.own_word = {"start_s": 2, "jobs": ()}
    site.says(startup=True, **site.own_word)
    assert site.beats(3) == [True] * 3


def test_a_job_of_whose_launch_only_the_answer_is_lost_runs_on():
    site = Site()
    site.takes_launches = False
    job_id = site.launch()
    assert all(site.beats(10)) and site.core.cluster.jobs[job_id].restarts == 0


def test_a_hidden_node_comes_back_when_its_daemon_starts_and_not_because_that_hears_nothing():
    site = Site()
    site.core.cluster = put_node(site.core.cluster, site.node.with_(state=NodeState.FUTURE))
    site.system.env.published.cluster = site.core.cluster
    site.beats(5, unheard=True)
    assert (site.node.state, site.failing) == (NodeState.FUTURE, "")
    assert site.beats(1, unheard=True, startup=True) == [True]


def test_a_node_whose_cards_have_changed_under_a_job_is_asked_again_as_soon_as_they_are_free():
    site = Site()
    cards = tuple(Device("gpu", index) for index in range(3))
    site.core.do(site.registration(found=cards[:2]))
    site.core.cluster = put_node(site.core.cluster, site.node.with_(used_gres=(Grant("gpu", 0, "", 1),)))
    site.core.do(site.registration(found=cards))
    assert site.node.flags & NodeFlag.INVALID_REG
    site.core.cluster = put_node(site.core.cluster, site.node.with_(used_gres=()))
    site.own_word = {"found": cards}
    site.beats(2)
    assert (site.node.found, site.node.reason) == (cards, None)


def late_launch(site):
    """Of a job that has had its nodes for a minute, as after PrologSlurmctld or an outage; and a word without it."""
    job_id = site.launch()
    site.system.settle()
    site.core.do(c.LaunchDone(job_id, 0, now_s=site.core.now_s))
    site.system.env.published.cluster = site.core.cluster
    word = replace(site.registration(jobs=(site.job_id,)), since_s=site.core.job(job_id).start_s + 60)
    return job_id, word


@pytest.mark.parametrize(("after_s", "state"), [(0, JobState.RUNNING), (6, JobState.PENDING)])
def test_a_registration_that_has_crossed_a_late_launch_does_not_cost_the_job(after_s, state):
    site = Site(is_flurm=False)
    site.registers = False
    job_id, word = late_launch(site)
    site.system.sleep(after_s)
    site.system.cast("flurm_node_manager", NodeRequest(word, None))
    site.beats(1)
    assert site.core.job(job_id).state is state
