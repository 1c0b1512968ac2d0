"""FLURM's commands resolve array task IDs and hetjob component IDs to the individual job."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.scontrol import command as scontrol
from flurm.client.sprio import command as sprio
from flurm.client.sstat import command as sstat
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import make_step_id
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.messages.stats import PriorityFactorsObject
from tests.support.client.fake_controllers import RecordingController


class ArrayAndHetjobController(RecordingController):
    """A fake controller where tasks 7_1 and 7_2 are jobs 8 and 7, and components 9+0 and 9+1 are 9 and 10.

    Each job has one step.
    """

    def fetch(self, expected, msg_type, record=None, version=0):
        if expected is wire.StepInfoResponse:
            jobs = (8, 7) if record.step_id.job_id == 7 else (record.step_id.job_id,)
            return expected(job_steps=[wire.StepInfo(step_id=make_step_id(job_id, 0), nodes="n1") for job_id in jobs])
        records = {7: [(8, 1, NO_VAL), (7, 2, NO_VAL)], 9: [(9, NO_VAL, 0), (10, NO_VAL, 1)]}[record.job_id]
        return expected(jobs=[wire.JobInfo(job_id=job, array_task_id=t, het_job_offset=p) for job, t, p in records])


@pytest.mark.parametrize(
    ("args", "jobs"), [("7_1", [8]), ("7_2", [7]), ("7_2 -a", [7]), ("7", [7]), ("7 -a", [8, 7]), ("9+1", [10])]
)
def test_sstat_queries_named_task(monkeypatch, args, jobs):
    queried = []
    monkeypatch.setattr(NodeClient, "__init__", lambda *_: None)
    monkeypatch.setattr(NodeClient, "request_all", lambda _, kind, step: queried.append(step.job_id) or {})
    sstat.run(["-j", *args.split()], ArrayAndHetjobController)
    assert queried == jobs


@pytest.mark.parametrize(("name", "job"), [("7", 7), ("7_1", 8), ("9+1", 10)])
def test_notify_targets_named_task_or_component(name, job):
    controller = ArrayAndHetjobController()
    scontrol.run(["notify", name, "news"], lambda: controller)
    assert [request.step_id.job_id for request in controller.requests] == [job]


def test_sprio_shows_named_component(monkeypatch, capsys):
    rows = [("", PriorityFactorsObject(job_id=job_id)) for job_id in (9, 10)]
    monkeypatch.setattr(sprio, "_load_factors", lambda *_: rows)
    monkeypatch.setattr(sprio, "_values_by_letter", lambda row, weights: {"i": row.job_id, "r": "p"})
    monkeypatch.setattr(
        ArrayAndHetjobController, "request", lambda *_: wire.BuildInfoResponse(priority_type="priority/multifactor")
    )
    sprio.run(["-h", "-o", "%i", "-j", "9+1"], ArrayAndHetjobController)
    assert capsys.readouterr().out.split() == ["10"]


@pytest.mark.parametrize("name", ["7_3", "9+2", "7.0", "7_"])
def test_notify_rejects_invalid_job_id(name):
    with pytest.raises(CommandError, match="Invalid job"):
        scontrol.run(["notify", name, "news"], ArrayAndHetjobController)
