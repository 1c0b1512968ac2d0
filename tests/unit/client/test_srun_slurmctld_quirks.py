"""slurmctld behaviour that FLURM's srun must handle. The values were observed with 22.05."""

import signal
from types import SimpleNamespace

import pytest

from flurm.client.errors import RpcError
from flurm.client.srun import shepherd
from flurm.client.srun.monitor import ComponentTasks, StepMonitor, TerminationPolicy
from flurm.client.steps import allocation
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.step_ids import make_step_id
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.errno import Errno
from tests.support.client.fake_controllers import RecordingController


class FakeSlurmctld(RecordingController):
    """A fake controller with the heterogeneous job 7, whose second component is job 8."""

    def fetch(self, expected, msg_type, record=None, version=0):
        if expected is wire.JobInfoResponse:
            return expected(jobs=[wire.JobInfo(job_id=record.job_id, het_job_id=7)])
        if record.job_id != 7:
            raise RpcError(Errno.ESLURM_NOT_HET_JOB_LEADER)
        return expected(msg=[wire.Allocation(job_id=7), wire.Allocation(job_id=8)])


@pytest.mark.parametrize(("jobs", "ended_job", "killed"), [((7,), 7, []), ((7, 8), 8, [7])])
def test_step_completion_without_job_id_is_recognised(capfd, jobs, ended_job, killed):
    controller, layout = FakeSlurmctld(), wire.StepLayout(node_list="n1", tids=[[0]])
    components = [ComponentTasks(make_step_id(job, 0), layout, set()) for job in jobs]
    events = [None, make_step_id(0, ended_job, 0)]  # The nodes send nothing afterwards.
    inbox = SimpleNamespace(next_event=lambda until_s: events.pop())
    watch = StepMonitor(components, controller, CommandLog("srun", False), TerminationPolicy(False, 0, False, "tell"))
    assert watch.wait(inbox) == signal.SIGKILL
    assert "Job step aborted" in capfd.readouterr().err
    assert [request.step_id.job_id for request in controller.requests] == killed


@pytest.mark.parametrize(("end", "kills"), [(make_step_id(7, 0), 1), (signal.SIGTERM, 2)])
def test_step_killed_before_launch_is_killed_again_after_launch(end, kills):
    controller, step = FakeSlurmctld(), make_step_id(7, 0)
    tasks = ComponentTasks(step, wire.StepLayout(node_list="n[1-2]", tids=[[0], [1]]), set())
    events = iter([end, *(wire.LaunchTasksResponse(step_id=step, node_name=node) for node in ("n1", "n2")), None])
    watch = StepMonitor([tasks], controller, CommandLog("srun", False), TerminationPolicy(False, 0, False, "tell"))
    watch.wait(SimpleNamespace(next_event=lambda until_s: next(events)))
    assert controller.requests == [wire.KillStep(step, signal=signal.SIGKILL)] * kills


def test_non_leader_component_finds_whole_hetjob():
    assert [component.job_id for component in allocation.fetch_components(8, FakeSlurmctld())] == [7, 8]


def test_killed_srun_releases_whole_allocation():
    shepherd.terminate_job_or_step(make_step_id(7), controller := FakeSlurmctld())
    assert controller.requests == [wire.AllocationComplete(job_id=7, job_rc=NO_VAL)]
