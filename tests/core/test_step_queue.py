"""Steps that no srun attends: queued, launched by whoever leads, and waited for."""

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import CallSruns, LaunchStep, News, SignalJob, StepCreated
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import Srun
from flurm.core.recovery import outstanding
from flurm.storage.state import blobs_of
from tests.core.test_steps import Job
from tests.core.world import ALICE, ROOT, code

ALL = {"nodes": 2, "tasks": 4, "orders": ("what", "environment")}
BOTH = ("n1", "n2")


def taken(job, node, **how):
    job.do(c.StepLaunched(job.id, 0, 0, node, now_s=job.now_s, **how))


def cancel(job, step_id):
    job.do(c.KillStep(now_s=job.now_s, user_id=ALICE, job_id=job.id, step_id=step_id))


def test_they_have_their_numbers_at_once_and_start_in_their_order_unless_cancelled():
    job = Job()
    first = job.step(**ALL)
    assert LaunchStep(job.id, 0, BOTH) in job.effects
    assert [job.ask(**ALL) for _ in range(3)] == [StepCreated(job.id, number) for number in (1, 2, 3)]
    cancel(job, 1)
    job.over(first)
    assert LaunchStep(job.id, 2, BOTH) in job.effects
    assert [step.id for step in job.steps.queued] == [3]


def test_none_starts_while_its_job_is_suspended():
    job = Job()
    first = job.step(**ALL)
    job.ask(**ALL)
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id)))
    job.over(first)
    assert not job.steps.running
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id), resumes=True))
    assert LaunchStep(job.id, 1, BOTH) in job.effects and not job.steps.queued


def test_one_that_never_fits_is_refused():
    assert code(Job().ask(**ALL | {"tasks": 5})) is Refusal.TOO_MANY_REQUESTED_CPUS


def test_a_new_leader_launches_on_the_other_nodes_and_has_what_that_takes():
    job = Job()
    job.step(**ALL)
    job.ask(**ALL | {"orders": ("later", "environment")})
    taken(job, "n1")
    cluster = snapshot.load(snapshot.dump(job.cluster))
    assert outstanding(cluster) == (LaunchStep(job.id, 0, ("n2",)),)
    assert blobs_of(cluster) >= {"what", "later", "environment"}


def test_one_that_a_node_refuses_or_that_is_cancelled_on_its_way_is_killed_once_all_have_it():
    for is_refused in (True, False):
        job = Job()
        job.step(**ALL)
        taken(job, "n1", is_refused=is_refused)
        if not is_refused:
            cancel(job, 0)
        taken(job, "n2")
        assert SignalJob(job.id, BOTH, 9, step_id=0) in job.effects


def test_who_watches_is_called_after_the_last_step_and_again_by_a_new_leader():
    job = Job()
    watch = c.WatchSteps(now_s=job.now_s, job_id=job.id, watcher=Srun(port=7))
    assert code(job.do(watch)) is Refusal.STEPS_DRAINED
    first, _ = job.step(**ALL), job.ask(**ALL)
    job.do(watch)
    call = CallSruns(job.id, ((watch.watcher, None),), News.DRAINED)
    job.over(first)
    assert call not in job.effects
    job.over(job.steps.find(1))
    assert call in job.effects and call in outstanding(job.cluster)
