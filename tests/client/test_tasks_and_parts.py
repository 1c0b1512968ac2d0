"""FLURM's own commands take a task of an array, or a part of a job, for itself."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.scontrol import command as scontrol
from flurm.client.sprio import command as sprio
from flurm.client.sstat import command as sstat
from flurm.client.steps.names import step_id
from flurm.client.steps.nodes import Nodes
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.messages.stats import PriorityFactorsObject
from tests.client.test_sbatch import Submissions


class Running(Submissions):
    """The tasks 7_1 and 7_2 are the jobs 8 and 7, the parts 9+0 and 9+1 are 9 and 10. Each has a step."""

    def fetch(self, expected, msg_type, record=None, version=0):
        if expected is wire.StepInfoResponse:
            jobs = (8, 7) if record.step_id.job_id == 7 else (record.step_id.job_id,)
            return expected(job_steps=[wire.StepInfo(step_id=step_id(each, 0), nodes="n1") for each in jobs])
        known = {7: [(8, 1, NO_VAL), (7, 2, NO_VAL)], 9: [(9, NO_VAL, 0), (10, NO_VAL, 1)]}[record.job_id]
        return expected(jobs=[wire.JobInfo(job_id=job, array_task_id=t, het_job_offset=p) for job, t, p in known])


@pytest.mark.parametrize(
    ("words", "jobs"), [("7_1", [8]), ("7_2", [7]), ("7_2 -a", [7]), ("7", [7]), ("7 -a", [8, 7]), ("9+1", [10])]
)
def test_sstat_asks_of_the_task_that_is_named(monkeypatch, words, jobs):
    asked = []
    monkeypatch.setattr(Nodes, "__init__", lambda *_: None)
    monkeypatch.setattr(Nodes, "ask_all", lambda _, kind, step: asked.append(step.job_id) or {})
    sstat.run(["-j", *words.split()], Running)
    assert asked == jobs


@pytest.mark.parametrize(("name", "job"), [("7", 7), ("7_1", 8), ("9+1", 10)])
def test_a_message_goes_to_the_task_or_part_that_is_named(name, job):
    controller = Running()
    scontrol.run(["notify", name, "news"], lambda: controller)
    assert [each.step_id.job_id for each in controller.kept] == [job]


def test_sprio_shows_the_part_that_is_named(monkeypatch, capsys):
    rows = [("", PriorityFactorsObject(job_id=each)) for each in (9, 10)]
    monkeypatch.setattr(sprio, "_load", lambda *_: rows)
    monkeypatch.setattr(sprio, "_values", lambda row, weights: {"i": row.job_id, "r": "p"})
    monkeypatch.setattr(Running, "ask", lambda *_: wire.BuildInfoResponse(priority_type="priority/multifactor"))
    sprio.run(["-h", "-o", "%i", "-j", "9+1"], Running)
    assert capsys.readouterr().out.split() == ["10"]


@pytest.mark.parametrize("name", ["7_3", "9+2", "7.0", "7_"])
def test_none_goes_to_what_is_no_job(name):
    with pytest.raises(CommandError, match="Invalid job"):
        scontrol.run(["notify", name, "news"], Running)
