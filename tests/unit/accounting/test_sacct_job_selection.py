"""Tests of sacct queries for individual array tasks and heterogeneous job components."""

from flurm.accounting.history import jobs
from flurm.core import commands as c
from protocol import messages as w
from protocol.constants import NO_VAL
from protocol.dbd_constants import JobCondFlag
from tests.support.scheduling.site import make_spec


def test_only_selected_array_tasks_are_read_once_each(harness, monkeypatch):
    array, other = harness.submit(array="0-29"), harness.submit()
    harness.update(f"{array}_[0-19]", priority=0)
    checks, is_named, read, rows_of = [], jobs.is_job_selected, [], jobs._JobSearch.load_jobs
    monkeypatch.setattr(jobs, "is_job_selected", lambda *args: checks.append(args) or is_named(*args))
    monkeypatch.setattr(jobs._JobSearch, "load_jobs", lambda search, keys: read.extend(keys) or rows_of(search, keys))
    selected = [(array, 3), (array, 4), (array, 17), (other, NO_VAL)]
    steps = [w.SelectedStep(w.StepId(0, job, NO_VAL, NO_VAL), task, NO_VAL) for job, task in selected]
    assert [record.array_task_id for record in harness.sacct(step_list=steps)] == [NO_VAL, 3, 4, 17]
    assert (len(read), len(checks)) == (4, 4)


def test_component_id_selects_whole_hetjob_if_requested(harness):
    component = c.SubmitJob(make_spec(), now_s=harness.now_s)
    first, plain = harness.do(component.with_(other_components=(component,))).job_id, harness.submit()
    steps = [w.SelectedStep(w.StepId(0, job, NO_VAL, NO_VAL), NO_VAL, NO_VAL) for job in (first + 1, plain)]
    results = (
        [record.jobid for record in harness.sacct(step_list=steps, flags=flags)]
        for flags in (0, JobCondFlag.WHOLE_HETJOB)
    )
    assert [*results] == [[first + 1, plain], [first, first + 1, plain]]


def test_selecting_step_with_no_step_flag_shows_its_job(harness):
    step = [w.SelectedStep(w.StepId(0, harness.run(), 0, NO_VAL), NO_VAL, NO_VAL)]
    show_full = [
        record.show_full for flags in (0, JobCondFlag.NO_STEP) for record in harness.sacct(step_list=step, flags=flags)
    ]
    assert show_full == [0, 1]
