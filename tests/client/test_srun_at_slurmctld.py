"""Where FLURM's own srun has to know slurmctld's ways. The values are those that 22.05 was seen to send."""

import signal
from types import SimpleNamespace

import pytest

from flurm.client.errors import Refused
from flurm.client.srun import heir
from flurm.client.srun.watch import Manners, Tasks, Watch
from flurm.client.steps import allocation
from flurm.client.steps.names import step_id
from flurm.client.steps.voice import Voice
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.errno import Errno
from tests.client.test_sbatch import Submissions


class Slurmctld(Submissions):
    """Has the job 7, whose second part is 8."""

    def fetch(self, expected, msg_type, record=None, version=0):
        if expected is wire.JobInfoResponse:
            return expected(jobs=[wire.JobInfo(job_id=record.job_id, het_job_id=7)])
        if record.job_id != 7:
            raise Refused(Errno.ESLURM_NOT_HET_JOB_LEADER)
        return expected(msg=[wire.Allocation(job_id=7), wire.Allocation(job_id=8)])


@pytest.mark.parametrize(("jobs", "said", "killed"), [((7,), 7, []), ((7, 8), 8, [7])])
def test_the_end_of_a_step_is_heard_though_no_job_is_named(capfd, jobs, said, killed):
    controller, layout = Slurmctld(), wire.StepLayout(node_list="n1", tids=[[0]])
    parts = [Tasks(step_id(job, 0), layout, set()) for job in jobs]
    heard = [None, step_id(0, said, 0)]  # and the nodes stay silent
    inbox = SimpleNamespace(next=lambda until_s: heard.pop())
    watch = Watch(parts, controller, Voice("srun", False), Manners(False, 0, False, "tell"))
    assert watch.follow(inbox) == signal.SIGKILL
    assert "Job step aborted" in capfd.readouterr().err
    assert [each.step_id.job_id for each in controller.kept] == killed


@pytest.mark.parametrize(("end", "kills"), [(step_id(7, 0), 1), (signal.SIGTERM, 2)])
def test_a_step_that_is_killed_before_its_nodes_have_it_is_killed_again_once_they_all_do(end, kills):
    controller, step = Slurmctld(), step_id(7, 0)
    tasks = Tasks(step, wire.StepLayout(node_list="n[1-2]", tids=[[0], [1]]), set())
    heard = iter([end, *(wire.LaunchTasksResponse(step_id=step, node_name=node) for node in ("n1", "n2")), None])
    watch = Watch([tasks], controller, Voice("srun", False), Manners(False, 0, False, "tell"))
    watch.follow(SimpleNamespace(next=lambda until_s: next(heard)))
    assert controller.kept == [wire.KillStep(step, signal=signal.SIGKILL)] * kills


def test_a_later_part_finds_the_others():
    assert [each.job_id for each in allocation.parts_of(8, Slurmctld())] == [7, 8]


def test_the_job_of_a_killed_srun_is_given_back_as_a_whole():
    heir.end(step_id(7), controller := Slurmctld())
    assert controller.kept == [wire.AllocationComplete(job_id=7, job_rc=NO_VAL)]
