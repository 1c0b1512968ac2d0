"""The transitions of the node liveness state machine."""

import pytest
from msgspec.structs import replace

from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.nodes.heartbeats import events, liveness
from flurm.core.nodes.heartbeats.effects import (
    AcceptRegistration,
    DeferRegistration,
    LogSilence,
    ProbeFromPeers,
    Propose,
    ReplyToHeld,
    ReportProblem,
    SendPing,
    TerminateOrphans,
)
from flurm.core.nodes.heartbeats.liveness import HEALTHY, Contact, Launches, Liveness, Registration
from flurm.core.nodes.reachability import ReachabilitySurvey
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import NodeFacts, SleepState
from flurm.core.records.tables import put_node
from tests.support.core.world import ALICE, World

NOW_S, LIMIT, ROOT = 2000, 3, 0
HEARTBEAT, MISS = events.HeartbeatDue(), events.PingMissed("timed out")
ANSWER = (events.RpcAnswered(), events.PingAnswered())
MISSING = c.NodesMissing(("n1",), now_s=NOW_S)
DOWN = c.NodesMissing(("n1",), down=True, now_s=NOW_S)
RESPONDED = c.NodesResponded(("n1",), now_s=NOW_S)
OVERDUE = Liveness(registration=Registration.OVERDUE, registration_beats=liveness.REGISTRATION_TIMEOUT_BEATS + 1)
QUARANTINED = Liveness(launches=Launches.QUARANTINED, quarantine_beats=liveness.QUARANTINE_BEATS)


def registration(daemon_start_s=1, **fields):
    facts = NodeFacts(cpus=2, real_memory_mib=1000, is_flurm=True, daemon_start_s=daemon_start_s)
    return c.RegisterNode("n1", facts, now_s=NOW_S, **fields)


class Machine:
    """The state machine of the node n1, which runs flurmd."""

    def __init__(self, state=HEALTHY, /, **node_fields):
        self.state, self.world = state, World(nodes=1)
        self.world.do(registration())
        self.world.cluster = put_node(self.world.cluster, replace(self.world.node("n1"), **node_fields))

    def feed(self, *sequence):
        """Process events and return the effects of the last one."""
        context = liveness.Context(self.world.cluster, NOW_S, LIMIT)
        for event in sequence:
            self.state, effects = liveness.step("n1", self.state, event, context)
        return effects

    def lose_launch(self, pings=LIMIT, **fields):
        """Schedule a job whose launch goes unanswered while `pings` pings are answered, and return its ID."""
        job_id = self.world.submit()
        self.world.schedule()
        self.feed(events.LaunchUnanswered((job_id, 0), "timed out", **fields), *ANSWER * pings)
        return job_id


def test_answered_heartbeat_leaves_node_healthy():
    machine = Machine()
    assert [machine.feed(event) for event in (HEARTBEAT, *ANSWER)] == [[SendPing()], [], []]
    assert machine.state == HEALTHY


@pytest.mark.parametrize("fields", [{"state": NodeState.FUTURE}, {"flags": NodeFlag.POWERED_DOWN}])
def test_unmonitored_node_is_not_pinged(fields):
    assert Machine(**fields).feed(HEARTBEAT) == []


def test_silent_node_is_marked_at_once_and_down_at_the_limit():
    machine = Machine()
    effects = [machine.feed(HEARTBEAT, MISS) for _ in range(LIMIT)]
    assert effects == [[LogSilence("timed out"), Propose(MISSING)], [], [Propose(DOWN)]]


def test_heartbeat_counts_once_regardless_of_unanswered_requests():
    machine = Machine()
    machine.feed(MISS)
    assert machine.state == Liveness(Contact.MARKED, missed_pings=1, missed_heartbeats=0)
    machine.feed(HEARTBEAT, MISS, MISS)
    assert machine.state == Liveness(Contact.MARKED, missed_pings=3, missed_heartbeats=1)


def test_response_resets_counts_and_satisfies_heartbeat():
    machine = Machine()
    machine.feed(HEARTBEAT, MISS, HEARTBEAT)
    assert [machine.feed(events.RpcAnswered()) for _ in range(2)] == [[Propose(RESPONDED)], []]
    assert Propose(MISSING) in machine.feed(MISS)
    assert machine.state == Liveness(Contact.MARKED, missed_pings=1, missed_heartbeats=0)


def test_counts_are_cleared_for_node_that_is_powering_up():
    machine = Machine(Liveness(Contact.MARKED, missed_pings=1), sleep=SleepState.WAKING)
    assert (machine.feed(MISS), machine.state) == ([], Liveness(Contact.ASLEEP))
    assert machine.feed(events.RpcAnswered()) == []


def test_marking_waits_until_consensus_keeps_up():
    machine = Machine()
    assert machine.feed(replace(MISS, can_propose=False)) == [LogSilence("timed out")]
    assert machine.state.contact is Contact.SILENT
    assert machine.feed(MISS) == [Propose(MISSING)]


def test_down_node_is_not_marked_again():
    machine = Machine()
    machine.world.do(DOWN)
    assert machine.feed(*(HEARTBEAT, MISS) * LIMIT) == []


def test_peers_confirm_silence_before_node_is_marked_down():
    machine = Machine()
    assert machine.feed(*(HEARTBEAT, replace(MISS, has_peers=True)) * LIMIT) == [ProbeFromPeers()]
    assert machine.feed(events.SilenceConfirmed()) == [Propose(DOWN, is_optional=True)]


def test_confirmed_silence_below_the_limit_has_no_effect():
    assert Machine().feed(HEARTBEAT, MISS, events.SilenceConfirmed()) == []


def test_unanswered_rpc_is_logged_only_for_responding_node():
    machine, event = Machine(), events.RpcUnanswered("refused")
    assert [machine.feed(event), machine.feed(MISS, event)] == [[LogSilence("refused")], []]


@pytest.mark.parametrize(("state", "effects"), [(HEALTHY, [Propose(RESPONDED)]), (OVERDUE, []), (QUARANTINED, [])])
def test_answer_clears_not_responding_flag_unless_node_is_suspect(state, effects):
    assert Machine(state, flags=NodeFlag.NO_RESPOND).feed(events.RpcAnswered()) == effects


def test_survey_leaves_out_sleeping_nodes():
    states = {"n1": Liveness(Contact.MARKED, missed_pings=1), "n2": Liveness(Contact.ASLEEP), "n3": QUARANTINED}
    assert liveness.survey_nodes(states, World(nodes=4).cluster) == ReachabilitySurvey(("n1",), ("n3", "n4"))


@pytest.mark.parametrize("cause", [[events.HeartbeatDue(register=True)], [events.LaunchFailed(), HEARTBEAT]])
def test_node_that_does_not_register_becomes_overdue(cause):
    machine = Machine()
    assert machine.feed(*cause, *[HEARTBEAT] * (liveness.REGISTRATION_TIMEOUT_BEATS - 1)) == [SendPing(register=True)]
    report, *effects = machine.feed(HEARTBEAT)
    assert "does not register" in report.problem
    assert effects == [Propose(MISSING, is_optional=True), SendPing(register=True)]
    assert machine.state.registration is Registration.OVERDUE


def test_missed_ping_restarts_registration_timeout():
    machine = Machine()
    machine.feed(events.LaunchFailed(), *(HEARTBEAT, MISS) * 10)
    assert machine.state.registration is Registration.REQUESTED


def test_accepted_registration_makes_overdue_node_healthy():
    machine = Machine(OVERDUE)
    assert (machine.feed(MISS, events.RegistrationAccepted(registration())), machine.state) == ([], HEALTHY)


@pytest.mark.parametrize("state", [OVERDUE, QUARANTINED])
def test_rebooting_node_is_no_longer_suspect(state):
    machine = Machine(state, flags=NodeFlag.REBOOT_ISSUED)
    assert (machine.feed(HEARTBEAT), machine.state) == ([SendPing()], Liveness(is_heartbeat_pending=True))


def test_registration_of_known_daemon_is_not_deferred():
    assert Machine().feed(events.RegistrationReceived(registration())) == []


def test_second_daemon_is_rejected_once_the_known_one_registers():
    machine, other = Machine(), registration(2, no_controller_contact=True, jobs=(9,))
    effects = machine.feed(events.RegistrationReceived(other))
    assert effects == [SendPing(register=True), DeferRegistration(other, hold_reply=True)]
    reply, report = machine.feed(events.RegistrationAccepted(registration(), held=other))
    assert reply == ReplyToHeld(Rejected(Refusal.DUPLICATE_JOB_ID))
    assert "a second daemon" in report.problem


def test_daemon_that_registers_but_cannot_be_reached_is_reported():
    effects = Machine().feed(events.RegistrationReceived(registration(no_controller_contact=True)), MISS)
    assert effects[0] == ReportProblem("the node daemon is running, but the controller cannot reach it (timed out)")


@pytest.mark.parametrize(
    ("state", "event", "is_accepted"),
    [
        (HEALTHY, MISS, True),
        (HEALTHY, replace(MISS, is_host_up=True), False),
        (HEALTHY, events.PingAnswered(), False),
        (OVERDUE, events.PingAnswered(), True),
    ],
)
def test_new_cloud_instance_is_accepted_only_if_old_one_is_gone(state, event, is_accepted):
    machine, other = Machine(state), registration(2, startup=True, reached_at=("192.0.2.7", "new"))
    machine.world.start()
    assert (AcceptRegistration(other) in machine.feed(events.RegistrationReceived(other), event)) == is_accepted


@pytest.mark.parametrize(("pings", "register"), [(LIMIT - 1, False), (LIMIT, True)])
def test_expired_launch_makes_heartbeat_request_registration(pings, register):
    machine = Machine()
    machine.lose_launch(pings)
    assert machine.feed(HEARTBEAT) == [SendPing(register)]


def test_lost_launch_fails_and_quarantines_node():
    machine = Machine()
    failure = c.LaunchDone(machine.lose_launch(), 0, "no answer", now_s=NOW_S)
    assert machine.feed(events.RegistrationProposed(registration())) == [Propose(MISSING), Propose(failure)]
    assert machine.state.launches is Launches.QUARANTINED


def test_oversized_launch_fails_without_quarantine():
    machine = Machine()
    failure = c.LaunchDone(machine.lose_launch(is_too_large=True), 0, "no answer", now_s=NOW_S)
    assert machine.feed(events.RegistrationProposed(registration())) == [Propose(failure)]


def test_launch_is_not_lost_if_node_lists_the_job():
    machine = Machine()
    assert machine.feed(events.RegistrationProposed(registration(jobs=(machine.lose_launch(),)))) == []


def test_answered_launch_is_forgotten():
    machine = Machine()
    machine.feed(events.LaunchSettled((machine.lose_launch(), 0)))
    assert machine.state == HEALTHY


def test_quarantine_expires():
    machine = Machine(QUARANTINED)
    assert Propose(MISSING, is_optional=True) in machine.feed(*[HEARTBEAT] * (liveness.QUARANTINE_BEATS - 1))
    assert (machine.feed(HEARTBEAT), machine.state.launches) == ([SendPing()], Launches.ALLOWED)


@pytest.mark.parametrize(
    ("event", "effects", "state"),
    [
        (events.RegistrationAccepted(registration()), [], QUARANTINED),
        (events.RegistrationAccepted(registration(2)), [], HEALTHY),
        (events.ResumeRequested(c.UpdateNode(ALICE, "n1", "idle", now_s=NOW_S)), [], QUARANTINED),
        (events.ResumeRequested(c.UpdateNode(ROOT, "n1", "idle", now_s=NOW_S)), [SendPing()], HEALTHY),
    ],
)
def test_only_new_daemon_or_administrator_ends_quarantine_early(event, effects, state):
    machine = Machine(QUARANTINED)
    assert (machine.feed(event), machine.state) == (effects, state)


def test_restored_node_registers_only_after_its_orphan_jobs_have_ended():
    machine = Machine(state=NodeState.UNKNOWN, jobs=(5,))
    assert machine.feed(events.RegistrationAccepted(registration(jobs=(5, 7)))) == [TerminateOrphans((7,))]
    assert machine.feed(HEARTBEAT) == [SendPing(register=True)]
    assert (machine.feed(events.RegistrationAccepted(registration(jobs=(5,)))), machine.state) == ([], HEALTHY)


def test_unkillable_orphan_job_delays_a_restored_node_for_a_limited_time():
    machine, event = Machine(state=NodeState.UNKNOWN), events.RegistrationAccepted(registration(jobs=(7,)))
    cluster, state, effects = machine.world.cluster, HEALTHY, []
    timeout_s = cluster.settings.kill_wait_s + liveness.ORPHAN_TIMEOUT_S
    for elapsed_s in (0, timeout_s - 1, timeout_s):
        state, new_effects = liveness.step("n1", state, event, liveness.Context(cluster, NOW_S + elapsed_s, LIMIT))
        effects.append(new_effects)
    assert (effects, state) == ([[TerminateOrphans((7,))], [TerminateOrphans((7,))], []], HEALTHY)


@pytest.mark.parametrize(("state", "reached_at"), [(NodeState.IDLE, None), (NodeState.UNKNOWN, ("192.0.2.9", "n1"))])
def test_orphan_jobs_do_not_delay_a_node_that_is_in_service_or_has_moved(state, reached_at):
    assert Machine(state=state).feed(events.RegistrationAccepted(registration(jobs=(7,), reached_at=reached_at))) == []
