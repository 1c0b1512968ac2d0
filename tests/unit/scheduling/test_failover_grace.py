"""Tests for the grace period in which a new leader learns what happened while there was no leader."""

import pytest

from actors.flurmd.reporter import MAX_RETRY_DELAY_S
from flurm.core import commands as c
from flurm.core.effects import NotifySruns, SignalJob, SrunEvent
from flurm.core.failover_grace import CLIENT_GRACE_S, MAX_FLURMD_WAIT_S, NODE_GRACE_S, STEP_GRACE_S
from flurm.core.jobs import timers
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import MailType, NodeState
from flurm.core.records.registry import CPU
from flurm.core.records.steps import Srun
from flurm.core.records.tables import put_node
from flurm.core.scripts.prolog_epilog import MAIL
from flurm.sched import local_time
from flurm.sched.priority import decay
from tests.support.core.node_reboots import reboot, reboot_tick, register
from tests.support.core.running_job import RunningJob
from tests.support.core.world import World
from tests.support.scheduling.site import SchedulingSite

OUTAGE_S = 3600


def tick(site, takeover_s, after_s):
    """Run the timed actions that are due `after_s` seconds after the leader took over."""
    now_s = site.now_s = takeover_s + after_s
    for command in timers.find_due_work(site.cluster, now_s, 0, takeover_s).commands(now_s):
        site.execute(command)
    while commands := (
        *local_time.due_calendar_commands(site.cluster, now_s, takeover_s),
        *decay.due_priority_commands(site.cluster, now_s, 1, takeover_s),
    ):
        for command in commands:
            site.execute(command)


def run_with_time_limit(site):
    return site.run(minutes=10)


def run_with_deadline(site):
    return site.run(minutes=10, deadline_s=site.now_s + 700)


def run_in_reservation(site):
    site.reserve(minutes=20, nodes="n1")
    return site.run(minutes=10, reservation="r")


def run_with_tres_minutes_limit(site):
    site.set_limits("physics", grp_tres_mins={CPU: 15})
    return site.run(minutes=600)


@pytest.mark.parametrize(
    "start", [run_with_time_limit, run_with_deadline, run_in_reservation, run_with_tres_minutes_limit]
)
@pytest.mark.parametrize(("has_ended", "final_state"), [(True, "COMPLETED"), (False, "TIMEOUT")])
def test_overdue_job_can_report_completion_during_grace_period(start, has_ended, final_state):
    site = SchedulingSite("AccountingStorageEnforce=limits")
    job = start(site)
    takeover_s = site.now_s + OUTAGE_S
    tick(site, takeover_s, 0)
    tick(site, takeover_s, int(MAX_RETRY_DELAY_S) + 1)
    assert site.states(job) == "RUNNING"
    if has_ended:
        site.execute(c.BatchEnded(job, site.job(job).batch_host, 0, now_s=site.now_s))
    tick(site, takeover_s, 300 if start is run_with_tres_minutes_limit else NODE_GRACE_S)
    assert (site.states(job), list(site.cluster.reservations)) == (final_state, [])


def test_job_started_by_current_leader_gets_no_grace():
    site = SchedulingSite()
    takeover_s = site.now_s
    site.reserve(minutes=20, nodes="n1")
    job = site.run(minutes=10, reservation="r")
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("r", site.cluster.reservations["r"].with_(end_s=takeover_s + 5))
    )
    tick(site, takeover_s, 5)
    assert site.states(job) == "TIMEOUT"


def test_overdue_warning_is_sent_during_grace_period():
    site = SchedulingSite()
    job = site.run(warn_signal=10, warn_time_s=60)
    tick(site, site.now_s + OUTAGE_S, 0)
    assert [effect.signal for effect in site.effects if isinstance(effect, SignalJob)] == [10]
    assert site.states(job) == "RUNNING"


def test_overdue_mail_is_sent_only_for_jobs_still_running():
    site = SchedulingSite()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(mail_program="/bin/true"))
    finished, _ = (site.run(mail_type=int(MailType.TIME_90), mail_user="alice") for _ in range(2))
    takeover_s = site.now_s + OUTAGE_S
    tick(site, takeover_s, 0)
    site.execute(c.BatchEnded(finished, site.job(finished).batch_host, 0, now_s=site.now_s))
    tick(site, takeover_s, NODE_GRACE_S)
    assert [run.job.id for run in site.cluster.programs.values() if run.kind == MAIL] == [finished + 1]


def mark_nodes_as_flurmd(world, **facts):
    for node in world.cluster.nodes.values():
        world.cluster = put_node(world.cluster, node.with_(facts=node.facts.with_(is_flurm=True, **facts)))


@pytest.mark.parametrize(("is_flurmd", "grace_s"), [(True, NODE_GRACE_S), (False, STEP_GRACE_S)])
def test_step_timeout_is_delayed_by_grace_period(is_flurmd, grace_s):
    job = RunningJob()
    if is_flurmd:
        mark_nodes_as_flurmd(job)
    step = job.step(time_limit_min=1)
    takeover_s = job.now_s + 120
    assert timers.find_due_work(job.cluster, takeover_s + grace_s - 1, 0, takeover_s).steps == ()
    assert timers.find_due_work(job.cluster, takeover_s + grace_s, 0, takeover_s).steps == ((job.id, step.id),)


def test_allocation_with_step_gets_step_grace_period():
    job = RunningJob(time_limit_min=1, response_host="10.0.0.9")
    job.step()
    takeover_s = job.now_s + 120
    assert timers.find_due_work(job.cluster, takeover_s + 61, 0, takeover_s).timed_out == ()
    assert timers.find_due_work(job.cluster, takeover_s + STEP_GRACE_S, 0, takeover_s).timed_out == (job.id,)


def test_timeouts_are_delayed_while_flurmd_is_unresponsive():
    def count_timeouts(after_s):
        """Return the number of (jobs, steps) that time out `after_s` seconds past their limit."""
        due = timers.find_due_work(job.cluster, job.now_s + 60 + after_s)
        return len(due.timed_out), len(due.steps)

    job = RunningJob(time_limit_min=1)
    job.step(time_limit_min=1)
    job.do(c.NodesMissing(now_s=job.now_s, names=("n1",), down=False))
    assert count_timeouts(0) == (1, 1)
    mark_nodes_as_flurmd(job)
    assert (count_timeouts(0), count_timeouts(MAX_FLURMD_WAIT_S)) == ((0, 0), (1, 1))
    job.do(c.NodesResponded(now_s=job.now_s, names=("n1",)))
    mark_nodes_as_flurmd(job, daemon_start_s=job.now_s + 100)
    assert (count_timeouts(40), count_timeouts(40 + NODE_GRACE_S)) == ((0, 0), (1, 1))


@pytest.mark.parametrize(
    ("unresponsive", "notifications"), [((), [SrunEvent.OVER]), (("n2",), [SrunEvent.NODE_LOST, SrunEvent.OVER])]
)
def test_srun_gets_node_failure_when_unresponsive_node_is_released(unresponsive, notifications):
    job = RunningJob()
    job.step(required_nodes="n2", srun=Srun(port=4002))
    job.do(c.NodesMissing(now_s=job.now_s, names=unresponsive, down=False))
    job.update(job.id, required_nodes="n1")
    assert [effect.event for effect in job.effects if isinstance(effect, NotifySruns)] == notifications


def test_reboot_timeout_is_delayed_by_grace_period():
    world = World(settings=Settings(resume_timeout_s=20))
    reboot(world, asap=True, next_state="resume")
    reboot_tick(world)
    takeover_s = world.now_s = world.now_s + OUTAGE_S
    assert not timers.find_due_work(world.cluster, takeover_s, 0, takeover_s).reboots
    assert timers.find_due_work(world.cluster, takeover_s + NODE_GRACE_S, 0, takeover_s).reboots
    register(world, booted_s=takeover_s - 60)
    assert world.node("n1").state is NodeState.IDLE


def test_purge_is_delayed_for_waiting_clients():
    world = World()
    job = world.start()
    world.end(job)
    world.finish_epilogs(job)
    takeover_s = world.now_s + OUTAGE_S
    assert timers.find_due_work(world.cluster, takeover_s + 33, 0, takeover_s).purgeable == ()
    assert timers.find_due_work(world.cluster, takeover_s + CLIENT_GRACE_S, 0, takeover_s).purgeable == (job,)
