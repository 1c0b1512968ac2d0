"""Tests of the records of resized, requeued and lost jobs when FLURM and Slurm daemons are mixed."""

import pytest
from msgspec.structs import replace

from flurm.accounting.controller_rpc import _message_events
from protocol import messages as w
from protocol.constants import BATCH_STEP, NO_VAL, JobState, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_nested import NestedMessage
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.cluster import ALL_RELEASES
from tests.thorough import thorough_only

RUNNING, COMPLETED, RESIZING = int(JobState.RUNNING), int(JobState.COMPLETE), int(JobStateFlag.RESIZING)
CANCELLED, REQUEUED = int(JobState.CANCELLED), int(JobStateFlag.REQUEUE)
SUBMIT, START, FIRST_CHANGE, SECOND_CHANGE, END = range(1_700_000_000, 1_700_000_050, 10)
BATCH_STEP_ID = w.StepId(0, 7, BATCH_STEP, NO_VAL)


def start_event(nodes, eligible_s, state=RUNNING):
    """Build a DBD_JOB_START event for job 7 on `nodes` nodes."""
    record = w.DbdJobStart(job_id=7, job_state=state, submit_time=SUBMIT, eligible_time=eligible_s, start_time=START)
    return Dbd.DBD_JOB_START, replace(record, nodes=f"n[1-{nodes}]", tres_alloc_str=f"4={nodes}")


def end_event(nodes, submit_s, end_s, state):
    """Build a DBD_JOB_COMPLETE event for job 7."""
    record = w.DbdJobComplete(job_id=7, job_state=state, submit_time=submit_s, end_time=end_s)
    return Dbd.DBD_JOB_COMPLETE, replace(record, tres_alloc_str=f"4={nodes}")


def resize_events(nodes, at_s, release):
    """Return the events that slurmctld was observed to send for a resize, followed by a later job update."""
    events = [
        end_event(nodes + 1, at_s, at_s, RESIZING),
        start_event(nodes, at_s, RUNNING | RESIZING),
        start_event(nodes, at_s),
    ]
    if release == "26.05":
        events[1:] = [(kind, replace(event, submit_time=at_s, start_time=at_s)) for kind, event in events[1:]]
    return [events[1], events[0], events[2]] if release == "22.05" else events


def store_and_query(harness, events, batched):
    """Store events in one batch or one by one, and return the job records ordered by submit time."""
    for index, batch in enumerate([events] if batched else [[event] for event in events], 1000):
        harness.queue_events(index, END, batch)
        harness.sacct()
    return sorted(harness.sacct(), key=lambda job: job.submit)


@pytest.mark.parametrize("batched", [False, True])
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_slurmctld_resize_events_leave_no_running_record(harness, release, batched):
    script_ended = w.DbdStepComplete(
        step_id=BATCH_STEP_ID, job_submit_time=SECOND_CHANGE, start_time=SECOND_CHANGE, end_time=END
    )
    events = [
        start_event(3, SUBMIT),
        (
            Dbd.DBD_STEP_START,
            w.DbdStepStart(step_id=BATCH_STEP_ID, job_submit_time=SUBMIT, start_time=START, name="batch"),
        ),
        *resize_events(2, FIRST_CHANGE, release),
        *resize_events(1, SECOND_CHANGE, release),
        (Dbd.DBD_STEP_COMPLETE, script_ended),
        end_event(1, SECOND_CHANGE, END, COMPLETED),
    ]
    jobs = store_and_query(harness, events, batched)
    assert [(job.state, job.tres_alloc_str, job.start, job.end) for job in jobs] == [
        (RESIZING, "4=3", START, FIRST_CHANGE),
        (RESIZING, "4=2", FIRST_CHANGE, SECOND_CHANGE),
        (COMPLETED, "4=1", SECOND_CHANGE, END),
    ]
    assert [[(step.state, step.end) for step in job.steps or ()] for job in jobs] == [[(COMPLETED, END)], [], []]


def test_two_resizes_in_one_second_keep_original_size_in_first_record(harness):
    jobs = store_and_query(
        harness,
        [start_event(3, SUBMIT), *resize_events(2, FIRST_CHANGE, "24.11"), *resize_events(1, FIRST_CHANGE, "24.11")],
        batched=True,
    )
    assert [(job.state, job.tres_alloc_str) for job in jobs] == [(RESIZING, "4=3"), (RUNNING, "4=1")]


def test_job_started_after_backward_clock_jump_has_one_record(harness):
    jobs = store_and_query(harness, [start_event(3, FIRST_CHANGE), end_event(3, SUBMIT, END, COMPLETED)], batched=True)
    assert [job.state for job in jobs] == [COMPLETED]


def test_run_requeued_before_its_start_event_has_start_time(harness):
    kind, ended = end_event(3, SUBMIT, FIRST_CHANGE, int(JobStateFlag.REQUEUE))
    events = [
        (kind, replace(ended, start_time=START, nodes="n[1-3]")),
        start_event(3, SUBMIT, int(JobStateFlag.COMPLETING)),
    ]
    assert [(job.start, job.end) for job in store_and_query(harness, events, batched=False)] == [(START, FIRST_CHANGE)]


@pytest.mark.parametrize(("status", "stored"), [(1, 256), (9, 9)])
def test_exit_code_1_from_slurmctld_is_not_stored_as_sighup(harness, status, stored):
    kind, ended = end_event(3, SUBMIT, END, int(JobState.NODE_FAIL))
    events = [start_event(3, SUBMIT), *_message_events(NestedMessage(kind, replace(ended, exit_code=status)))]
    assert [job.exitcode for job in store_and_query(harness, events, batched=True)] == [stored]


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("deployment", "release"),
    [
        (Deployment("slurmdbd", "mariadb", "flurm"), "22.05"),
        (Deployment("flurmdbd", "sqlite", "slurmctld", "slurmd"), "24.11"),
    ],
    ids=str,
)
def test_resized_job_has_one_record_per_size_with_mixed_daemons(deployment, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(deployment, release, ("SchedulerParameters=batch_sched_delay=0",)) as sandbox:
        job = sandbox.check_output(
            "cd /mnt/root; sbatch --parsable -N2 --wrap 'until [ -e go ]; do sleep 0.1; done'"
        ).strip()
        sandbox.wait_until("sacct -n -o jobid,state | grep -q 'batch *RUNNING'")
        sandbox.check_output(f"cd /mnt/root; sleep 1; scontrol update jobid={job} nodelist=n1 && sleep 1 && touch go")
        sandbox.wait_until("sacct -nX -o state | grep -q COMPLETED")
        assert sandbox.check_output("sacct -nDP -o jobid,state,nnodes").split() == [
            f"{job}|RESIZING|2",
            f"{job}.batch|COMPLETED|1",
            f"{job}|COMPLETED|1",
        ]


def pending_event(submit_s, eligible_s, state=0):
    """Build a DBD_JOB_START event for job 7 while it is pending."""
    record = w.DbdJobStart(job_id=7, db_index=1, job_state=state, submit_time=submit_s, eligible_time=eligible_s)
    return Dbd.DBD_JOB_START, replace(record, name="named")


@pytest.mark.parametrize("batched", [False, True])
@pytest.mark.parametrize("eligible_s", [0, FIRST_CHANGE + 2])
@pytest.mark.parametrize("is_start_sent", [False, True])
def test_updating_requeued_completing_job_does_not_change_previous_run(harness, is_start_sent, eligible_s, batched):
    """The update is a hold or a release. The job gets its new submit time only after node cleanup."""
    started = replace(start_event(1, SUBMIT)[1], db_index=1, name="named")
    requeued = replace(end_event(1, SUBMIT, FIRST_CHANGE, REQUEUED)[1], nodes="n1", start_time=START)
    events = [
        *[(Dbd.DBD_JOB_START, started)] * is_start_sent,
        (Dbd.DBD_JOB_COMPLETE, requeued),
        pending_event(SUBMIT, eligible_s, int(JobStateFlag.COMPLETING)),
        pending_event(SECOND_CHANGE, SECOND_CHANGE),
    ]
    assert [
        (job.jobname, job.state, job.submit, job.eligible) for job in store_and_query(harness, events, batched)
    ] == [
        ("named", REQUEUED, SUBMIT, SUBMIT),
        ("named", JobState.PENDING, SECOND_CHANGE, SECOND_CHANGE),
    ]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_flushed_pending_job_has_one_record_when_it_reappears(harness, is_cancelled):
    """This happens when slurmctld starts without its state and then restarts with it."""
    flush = Dbd.DBD_FLUSH_JOBS, w.DbdClusterTres(event_time=SUBMIT + 1)
    later = (
        [pending_event(SUBMIT, SUBMIT, CANCELLED), end_event(1, SUBMIT, FIRST_CHANGE, CANCELLED)]
        if is_cancelled
        else [start_event(1, SUBMIT)]
    )
    (job,) = store_and_query(harness, [pending_event(SUBMIT, SUBMIT), flush, *later], batched=False)
    assert (job.submit, job.state, job.end) == (
        (SUBMIT, CANCELLED, FIRST_CHANGE) if is_cancelled else (SUBMIT, RUNNING, 0)
    )
