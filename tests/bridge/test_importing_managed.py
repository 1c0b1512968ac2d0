"""Jobs whose steps slurmctld had left to their first node."""

from flurm.bridge.jobs.managed import passed_to, sent_on
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.targets import Target
from protocol import messages as wire
from protocol.constants import NO_VAL, JobFlag, JobStateFlag, MessageType
from tests.bridge.importing import NOW_S, running, taken
from tests.bridge.sent import ALICE, ask, context

MANAGED = {"bitflags": int(JobFlag.STEPMGR_ENABLED)}
FOUND = taken([running(70000, "n2", **MANAGED), running(70001)])
STEP = wire.StepId(0, 70000, 0, NO_VAL)


def of(uid=ALICE, release="24.11", state=FOUND.cluster):
    return context(uid, release=release, state=state)


def layout(step, asked):
    return sent_on(MessageType.REQUEST_STEP_LAYOUT, step, asked)


def test_the_import_names_them_but_not_one_that_is_launched_anew():
    assert [note.about for note in FOUND.differs] == ["job 70000"]
    assert not taken([running(70000, job_state=1 | JobStateFlag.CONFIGURING, **MANAGED)]).cluster.steps


def test_its_owner_is_sent_there_where_his_client_can_go():
    assert layout(STEP, of())[1].stepmgr == "n2"
    others = (STEP, of(release="22.05")), (STEP, of(ALICE + 1)), (wire.StepId(0, 70001, 0, NO_VAL), of())
    assert [layout(*each) for each in others] == [None] * 3


def test_the_owners_signal_for_a_step_is_passed_on_and_that_for_the_job_is_not():
    def to(step, asked):
        return passed_to(MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(step), asked)

    assert to(STEP, of(release="22.05")).name == "n2"
    assert (to(STEP, of(ALICE + 1)), to(wire.StepId(0, 70000, NO_VAL, NO_VAL), of())) == (None, None)


def test_who_lists_steps_is_told_whom_else_to_ask():
    _, told = ask(MessageType.REQUEST_JOB_STEP_INFO, wire.StepInfoRequest(step_id=STEP), of())
    assert [(each.job_id, each.stepmgr) for each in told.stepmgr_jobs] == [(70000, "n2")]


def test_the_steps_of_its_next_run_are_the_controllers():
    state = apply(FOUND.cluster, c.RequeueJob(0, Target(70000), now_s=NOW_S)).cluster
    assert layout(STEP, of(state=state)) is None
