"""sacct of single tasks of a large array."""

from flurm.accounting.history import jobs
from protocol import messages as w
from protocol.constants import NO_VAL


def test_only_the_rows_of_the_tasks_that_are_named_are_looked_at_once_each(ledger, monkeypatch):
    array, other = ledger.submit(array="0-29"), ledger.submit()
    ledger.update(f"{array}_[0-19]", priority=0)
    looks, is_named, read, rows_of = [], jobs.is_named, [], jobs._Search.jobs
    monkeypatch.setattr(jobs, "is_named", lambda *what: looks.append(what) or is_named(*what))
    monkeypatch.setattr(jobs._Search, "jobs", lambda search, keys: read.extend(keys) or rows_of(search, keys))
    named = [(array, 3), (array, 4), (array, 17), (other, NO_VAL)]
    steps = [w.SelectedStep(w.StepId(0, job, NO_VAL, NO_VAL), task, NO_VAL) for job, task in named]
    assert [each.array_task_id for each in ledger.sacct(step_list=steps)] == [NO_VAL, 3, 4, 17]
    assert (len(read), len(looks)) == (4, 4)
