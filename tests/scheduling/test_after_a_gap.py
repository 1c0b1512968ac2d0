"""A controller takes charge after a time in which none was there, and has not heard yet what has happened in it."""

import pytest

from actors.node_daemon.reporter import LAST_RETRY_S
from flurm.core import commands as c
from flurm.core.around.mail import MailType
from flurm.core.around.programs import MAIL
from flurm.core.effects import CallSruns, News, SignalJob
from flurm.core.hearing import CLIENTS_S, NODES_S, SILENT_S, STEPS_S
from flurm.core.jobs import deadlines
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeState
from flurm.core.records.registry import CPU
from flurm.core.records.steps import Srun
from flurm.core.records.tables import put_node
from flurm.sched import calendars, reckoning
from tests.core.test_reboots import look, reboot, register
from tests.core.test_steps import Job
from tests.core.world import World
from tests.scheduling.site import Site

AWAY_S = 3600


def tick(site, in_charge_s, after_s):
    """One look at the clock, so long after the controller has taken charge."""
    now_s = site.now_s = in_charge_s + after_s
    for command in deadlines.due(site.cluster, now_s, 0, in_charge_s).commands(now_s):
        site.do(command)
    while commands := (
        *calendars.due(site.cluster, now_s, in_charge_s),
        *reckoning.due(site.cluster, now_s, 1, in_charge_s),
    ):
        for command in commands:
            site.do(command)


def limited(site):
    return site.run(minutes=10)


def with_deadline(site):
    return site.run(minutes=10, deadline_s=site.now_s + 700)


def in_reservation(site):
    site.reserve(minutes=20, nodes="n1")
    return site.run(minutes=10, reservation="r")


def on_a_budget(site):
    site.limit("physics", grp_tres_mins={CPU: 15})
    return site.run(minutes=600)


@pytest.mark.parametrize("start", [limited, with_deadline, in_reservation, on_a_budget])
@pytest.mark.parametrize(("has_ended", "end"), [(True, "COMPLETED"), (False, "TIMEOUT")])
def test_a_job_whose_time_has_run_out_meanwhile_may_still_tell_its_own_end(start, has_ended, end):
    site = Site("AccountingStorageEnforce=limits")
    job = start(site)
    back_s = site.now_s + AWAY_S
    tick(site, back_s, 0)
    tick(site, back_s, int(LAST_RETRY_S) + 1)
    assert site.states(job) == "RUNNING"
    if has_ended:
        site.do(c.BatchEnded(job, site.job(job).batch_host, 0, now_s=site.now_s))
    tick(site, back_s, 300 if start is on_a_budget else NODES_S)
    assert (site.states(job), list(site.cluster.reservations)) == (end, [])


def test_a_job_that_this_controller_has_started_gets_no_more_time():
    site = Site()
    began_s = site.now_s
    site.reserve(minutes=20, nodes="n1")
    job = site.run(minutes=10, reservation="r")
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", site.cluster.reservations["r"].with_(end_s=began_s + 5))
    )
    tick(site, began_s, 5)
    assert site.states(job) == "TIMEOUT"


def test_an_overdue_warning_comes_at_once_and_the_end_later():
    site = Site()
    job = site.run(warn_signal=10, warn_time_s=60)
    tick(site, site.now_s + AWAY_S, 0)
    assert [each.signal for each in site.effects if isinstance(each, SignalJob)] == [10]
    assert site.states(job) == "RUNNING"


def test_a_mail_that_fell_due_meanwhile_is_for_a_job_that_is_still_there():
    site = Site()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(mail_program="/bin/true"))
    over, _ = (site.run(mail_type=int(MailType.TIME_90), mail_user="alice") for _ in range(2))
    back_s = site.now_s + AWAY_S
    tick(site, back_s, 0)
    site.do(c.BatchEnded(over, site.job(over).batch_host, 0, now_s=site.now_s))
    tick(site, back_s, NODES_S)
    assert [run.job.id for run in site.cluster.programs.values() if run.kind == MAIL] == [over + 1]


def run_by_flurmd(world, **facts):
    for node in world.cluster.nodes.values():
        world.cluster = put_node(world.cluster, node.with_(facts=node.facts.with_(is_flurm=True, **facts)))


@pytest.mark.parametrize(("is_flurmd", "within_s"), [(True, NODES_S), (False, STEPS_S)])
def test_a_step_may_tell_its_own_end(is_flurmd, within_s):
    job = Job()
    if is_flurmd:
        run_by_flurmd(job)
    step = job.step(time_limit_min=1)
    back_s = job.now_s + 120
    assert deadlines.due(job.cluster, back_s + within_s - 1, 0, back_s).steps == ()
    assert deadlines.due(job.cluster, back_s + within_s, 0, back_s).steps == ((job.id, step.id),)


def test_an_allocation_waits_as_long_for_its_step():
    job = Job(time_limit_min=1, response_host="10.0.0.9")
    job.step()
    back_s = job.now_s + 120
    assert deadlines.due(job.cluster, back_s + 61, 0, back_s).timed_out == ()
    assert deadlines.due(job.cluster, back_s + STEPS_S, 0, back_s).timed_out == (job.id,)


def test_no_time_limit_ends_what_only_a_flurmd_could_tell_of_that_is_away():
    def ended(after_s):
        due = deadlines.due(job.cluster, job.now_s + 60 + after_s)
        return len(due.timed_out), len(due.steps)

    job = Job(time_limit_min=1)
    job.step(time_limit_min=1)
    job.do(c.NodesMissing(now_s=job.now_s, names=("n1",), down=False))
    assert ended(0) == (1, 1)
    run_by_flurmd(job)
    assert (ended(0), ended(SILENT_S)) == ((0, 0), (1, 1))
    job.do(c.NodesResponded(now_s=job.now_s, names=("n1",)))
    run_by_flurmd(job, daemon_start_s=job.now_s + 100)
    assert (ended(40), ended(40 + NODES_S)) == ((0, 0), (1, 1))


@pytest.mark.parametrize(("silent", "news"), [((), [News.OVER]), (("n2",), [News.NODE_LOST, News.OVER])])
def test_an_srun_hears_that_a_silent_node_which_is_given_back_has_failed(silent, news):
    job = Job()
    job.step(required_nodes="n2", srun=Srun(port=4002))
    job.do(c.NodesMissing(now_s=job.now_s, names=silent, down=False))
    job.update(job.id, required_nodes="n1")
    assert [each.news for each in job.effects if isinstance(each, CallSruns)] == news


def test_a_node_that_has_rebooted_meanwhile_is_not_given_up():
    world = World(settings=Settings(resume_timeout_s=20))
    reboot(world, asap=True, next_state="resume")
    look(world)
    back_s = world.now_s = world.now_s + AWAY_S
    assert not deadlines.due(world.cluster, back_s, 0, back_s).reboots
    assert deadlines.due(world.cluster, back_s + NODES_S, 0, back_s).reboots
    register(world, booted_s=back_s - 60)
    assert world.node("n1").state is NodeState.IDLE


def test_who_waits_for_a_job_that_ended_just_before_still_finds_it():
    world = World()
    job = world.start()
    world.end(job)
    world.clean(job)
    back_s = world.now_s + AWAY_S
    assert deadlines.due(world.cluster, back_s + 33, 0, back_s).purgeable == ()
    assert deadlines.due(world.cluster, back_s + CLIENTS_S, 0, back_s).purgeable == (job,)
