"""Jobs that are resized, requeued or lost have the right records, also where only one of the two daemons is FLURM's."""

import pytest
from msgspec.structs import replace

from flurm.accounting.controllers import _reports
from protocol import messages as w
from protocol.constants import BATCH_STEP, NO_VAL, JobState, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.nested import Message
from tests.accounting.office import Cast, Office, why_not
from tests.slurm.cluster import ALL_RELEASES
from tests.thorough import thorough_only

RUNNING, COMPLETED, RESIZING = int(JobState.RUNNING), int(JobState.COMPLETE), int(JobStateFlag.RESIZING)
CANCELLED, REQUEUED = int(JobState.CANCELLED), int(JobStateFlag.REQUEUE)
SUBMIT, START, FIRST, SECOND, END = range(1_700_000_000, 1_700_000_050, 10)
SCRIPT = w.StepId(0, 7, BATCH_STEP, NO_VAL)


def start(nodes, eligible_s, state=RUNNING):
    told = w.DbdJobStart(job_id=7, job_state=state, submit_time=SUBMIT, eligible_time=eligible_s, start_time=START)
    return Dbd.DBD_JOB_START, replace(told, nodes=f"n[1-{nodes}]", tres_alloc_str=f"4={nodes}")


def end(nodes, submit_s, end_s, state):
    told = w.DbdJobComplete(job_id=7, job_state=state, submit_time=submit_s, end_time=end_s)
    return Dbd.DBD_JOB_COMPLETE, replace(told, tres_alloc_str=f"4={nodes}")


def resize(nodes, at_s, release):
    """As slurmctld was seen to tell it, with a later change of the job behind it."""
    told = [end(nodes + 1, at_s, at_s, RESIZING), start(nodes, at_s, RUNNING | RESIZING), start(nodes, at_s)]
    if release == "26.05":
        told[1:] = [(kind, replace(each, submit_time=at_s, start_time=at_s)) for kind, each in told[1:]]
    return [told[1], told[0], told[2]] if release == "22.05" else told


def records(ledger, told, at_once):
    for index, some in enumerate([told] if at_once else [[each] for each in told], 1000):
        ledger.note(index, END, some)
        ledger.sacct()
    return sorted(ledger.sacct(), key=lambda job: job.submit)


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_what_slurmctld_tells_of_resizes_leaves_nothing_running(ledger, release, at_once):
    script_ended = w.DbdStepComplete(step_id=SCRIPT, job_submit_time=SECOND, start_time=SECOND, end_time=END)
    told = [
        start(3, SUBMIT),
        (Dbd.DBD_STEP_START, w.DbdStepStart(step_id=SCRIPT, job_submit_time=SUBMIT, start_time=START, name="batch")),
        *resize(2, FIRST, release),
        *resize(1, SECOND, release),
        (Dbd.DBD_STEP_COMPLETE, script_ended),
        end(1, SECOND, END, COMPLETED),
    ]
    jobs = records(ledger, told, at_once)
    assert [(job.state, job.tres_alloc_str, job.start, job.end) for job in jobs] == [
        (RESIZING, "4=3", START, FIRST),
        (RESIZING, "4=2", FIRST, SECOND),
        (COMPLETED, "4=1", SECOND, END),
    ]
    assert [[(step.state, step.end) for step in job.steps or ()] for job in jobs] == [[(COMPLETED, END)], [], []]


def test_two_resizes_within_a_second_leave_the_first_size_in_the_first_record(ledger):
    jobs = records(ledger, [start(3, SUBMIT), *resize(2, FIRST, "24.11"), *resize(1, FIRST, "24.11")], at_once=True)
    assert [(job.state, job.tres_alloc_str) for job in jobs] == [(RESIZING, "4=3"), (RUNNING, "4=1")]


def test_a_job_that_starts_after_the_clock_was_set_back_has_one_record(ledger):
    jobs = records(ledger, [start(3, FIRST), end(3, SUBMIT, END, COMPLETED)], at_once=True)
    assert [job.state for job in jobs] == [COMPLETED]


def test_a_run_that_is_requeued_before_its_start_is_told_has_begun(ledger):
    kind, ended = end(3, SUBMIT, FIRST, int(JobStateFlag.REQUEUE))
    told = [(kind, replace(ended, start_time=START, nodes="n[1-3]")), start(3, SUBMIT, int(JobStateFlag.COMPLETING))]
    assert [(job.start, job.end) for job in records(ledger, told, at_once=False)] == [(START, FIRST)]


@pytest.mark.parametrize(("status", "kept"), [(1, 256), (9, 9)])
def test_a_job_that_slurmctld_has_ended_itself_was_not_hung_up_on(ledger, status, kept):
    kind, ended = end(3, SUBMIT, END, int(JobState.NODE_FAIL))
    told = [start(3, SUBMIT), *_reports(Message(kind, replace(ended, exit_code=status)))]
    assert [job.exitcode for job in records(ledger, told, at_once=True)] == [kept]


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("cast", "release"),
    [(Cast("slurmdbd", "mariadb", "flurm"), "22.05"), (Cast("flurmdbd", "sqlite", "slurmctld", "slurmd"), "24.11")],
    ids=str,
)
def test_between_flurm_and_slurm_each_size_has_its_record(cast, release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(cast, release, ("SchedulerParameters=batch_sched_delay=0",)) as office:
        job = office.does("cd /mnt/root; sbatch --parsable -N2 --wrap 'until [ -e go ]; do sleep 0.1; done'").strip()
        office.until("sacct -n -o jobid,state | grep -q 'batch *RUNNING'")
        office.does(f"cd /mnt/root; sleep 1; scontrol update jobid={job} nodelist=n1 && sleep 1 && touch go")
        office.until("sacct -nX -o state | grep -q COMPLETED")
        assert office.does("sacct -nDP -o jobid,state,nnodes").split() == [
            f"{job}|RESIZING|2",
            f"{job}.batch|COMPLETED|1",
            f"{job}|COMPLETED|1",
        ]


def waits(submit_s, eligible_s, state=0):
    told = w.DbdJobStart(job_id=7, db_index=1, job_state=state, submit_time=submit_s, eligible_time=eligible_s)
    return Dbd.DBD_JOB_START, replace(told, name="named")


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("eligible_s", [0, FIRST + 2])
@pytest.mark.parametrize("is_start_told", [False, True])
def test_a_requeued_job_that_is_changed_while_it_completes_leaves_its_run_alone(
    ledger, is_start_told, eligible_s, at_once
):
    """It is held, or released. Its new time of submission it gets only when its nodes are clean."""
    begun = replace(start(1, SUBMIT)[1], db_index=1, name="named")
    requeued = replace(end(1, SUBMIT, FIRST, REQUEUED)[1], nodes="n1", start_time=START)
    told = [
        *[(Dbd.DBD_JOB_START, begun)] * is_start_told,
        (Dbd.DBD_JOB_COMPLETE, requeued),
        waits(SUBMIT, eligible_s, int(JobStateFlag.COMPLETING)),
        waits(SECOND, SECOND),
    ]
    assert [(job.jobname, job.state, job.submit, job.eligible) for job in records(ledger, told, at_once)] == [
        ("named", REQUEUED, SUBMIT, SUBMIT),
        ("named", JobState.PENDING, SECOND, SECOND),
    ]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_waiting_job_that_was_given_up_for_lost_has_one_record_when_it_comes_back(ledger, is_cancelled):
    """slurmctld was started without its state, and then with it."""
    flush = Dbd.DBD_FLUSH_JOBS, w.DbdClusterTres(event_time=SUBMIT + 1)
    then = [waits(SUBMIT, SUBMIT, CANCELLED), end(1, SUBMIT, FIRST, CANCELLED)] if is_cancelled else [start(1, SUBMIT)]
    (job,) = records(ledger, [waits(SUBMIT, SUBMIT), flush, *then], at_once=False)
    assert (job.submit, job.state, job.end) == ((SUBMIT, CANCELLED, FIRST) if is_cancelled else (SUBMIT, RUNNING, 0))
