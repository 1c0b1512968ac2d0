"""What becomes due by the clock alone: a pure question that the job manager asks once a second."""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from flurm.core import commands as c
from flurm.core import hearing
from flurm.core.around import triggers
from flurm.core.around.mail import REMINDERS, reminders_due
from flurm.core.buffers import answers as buffer_answers
from flurm.core.jobs import allocators, step_times, warning
from flurm.core.jobs.lifecycle import is_woken
from flurm.core.jobs.overdue import is_out_of_time, is_past_deadline
from flurm.core.nodes import reboots
from flurm.core.nodes.ordered_states import RESUME_IN_TIME
from flurm.core.nodes.power import rounds as power
from flurm.core.places.names import compress
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job

MOST_PURGED = 10_000
"""By one command; whatever else is asked waits behind it."""
LOOKED_AT = 20_000
"""Jobs that have ended, in a second: where there are more, they are looked at less often."""


class Due(NamedTuple):
    """Ids by what is due for them, and whether a waiting job's time has come."""

    timed_out: tuple[int, ...]
    past_deadline: tuple[int, ...]
    purgeable: tuple[int, ...]
    wake: bool
    reminders: tuple[int, ...] = ()
    triggers: bool = False
    reboots: bool = False
    steps: tuple[tuple[int, int], ...] = ()
    purged_s: int = 0
    """When all jobs that had ended were last looked at."""
    power: bool = False
    buffers: bool = False
    resumed: tuple[str, ...] = ()
    """Nodes whose ResumeAfter is over."""

    given_back: tuple[c.BatchEnded, ...] = ()
    """Ends of jobs that their sruns could not tell."""

    def commands(self, now_s: int) -> Iterator[c.AnyCommand]:
        """What carries it out."""
        yield from self.given_back
        if self.reminders:
            yield c.RemindJobs(now_s=now_s, ids=self.reminders)
        if self.timed_out:
            yield c.ExpireJobs(now_s=now_s, ids=self.timed_out, is_by_the_clock=True)
        if self.past_deadline:
            yield c.ExpireJobs(now_s=now_s, ids=self.past_deadline, state=JobState.DEADLINE, is_by_the_clock=True)
        if self.purgeable:
            yield c.PurgeJobs(now_s=now_s, ids=self.purgeable)
        if self.steps:
            yield c.ExpireSteps(now_s=now_s, steps=self.steps)
        if self.triggers:
            yield c.RunTriggers(now_s=now_s)
        if self.reboots:
            yield c.LookAtReboots(now_s=now_s)
        if self.resumed:
            yield c.UpdateNode(now_s=now_s, user_id=0, names=compress(self.resumed), state=RESUME_IN_TIME)
        if self.power:
            yield c.LookAtPower(now_s=now_s)
        if self.buffers:
            yield c.LookAtBuffers(now_s=now_s)
        if self.wake:
            yield c.Wake(now_s=now_s)


def due(cluster: Cluster, now_s: int, purged_s: int = 0, in_charge_s: int = 0, ahead_s: int = 0) -> Due:
    """All that is due at `now_s`. `purged_s` is what the last `Due` has said, `in_charge_s` when this controller took
    charge (`flurm.core.hearing`). Where its clock is `ahead_s` of most controllers', time runs out by theirs."""
    if ahead_s:
        theirs = due(cluster, now_s - ahead_s, purged_s, in_charge_s - ahead_s)
        return due(cluster, now_s, purged_s, in_charge_s)._replace(
            timed_out=theirs.timed_out,
            past_deadline=theirs.past_deadline,
            reminders=theirs.reminders,
            steps=theirs.steps,
        )
    settings = cluster.settings
    timed_out: list[int] = []
    past_deadline: list[int] = []
    reminders: list[int] = []
    given_back = {end.job_id: end for end in allocators.ends_left_untold(cluster, now_s)}
    for job_id in [job_id for job_id, until_s in cluster.active.items() if until_s <= now_s]:
        job = cluster.jobs[job_id]
        if job.state is not JobState.RUNNING or (settings.power is not None and _stands_still(job, now_s)):
            continue
        if hearing.may_have_ended(cluster, job, in_charge_s, now_s) or _is_cut_off(cluster, job, now_s):
            if warning.is_due(cluster, job, now_s):  # where it still runs, it needs all the time that is left
                reminders.append(job_id)
            continue
        if job_id in given_back:
            continue
        wants_mail = job.spec.mail_type & REMINDERS and reminders_due(job, now_s)
        if wants_mail:
            reminders.append(job_id)
        if is_out_of_time(cluster, job, now_s):
            timed_out.append(job_id)
        elif is_past_deadline(cluster, job, now_s):
            past_deadline.append(job_id)
        elif not wants_mail and warning.is_due(cluster, job, now_s):
            reminders.append(job_id)
    wake = False
    for job_id in cluster.timed:
        job = cluster.jobs[job_id]
        if job.spec.deadline_s and is_past_deadline(cluster, job, now_s):
            past_deadline.append(job_id)
        else:
            wake = wake or is_woken(cluster, job, now_s)
    purgeable: tuple[int, ...] = ()
    if abs(now_s - purged_s) >= len(cluster.ended) // LOOKED_AT and not _is_end_untold(cluster, in_charge_s, now_s):
        purgeable = tuple(islice(_purgeable(cluster, now_s), MOST_PURGED))
        purged_s = now_s if len(purgeable) < MOST_PURGED else 0
    return Due(
        tuple(timed_out), tuple(past_deadline), purgeable, wake, tuple(reminders),
        triggers.due(cluster, now_s), reboots.due(cluster, now_s, in_charge_s),
        step_times.due(cluster, now_s, in_charge_s), purged_s,
        power.due(cluster, now_s), buffer_answers.due(cluster, now_s),
        tuple(sorted(node.name for node in cluster.nodes.values() if 0 < node.resume_s <= now_s)),
        tuple(given_back.values()),
    )  # fmt: skip


def _stands_still(job: Job, now_s: int) -> bool:
    """While a job waits for its nodes only its deadline comes nearer."""
    return job.awaits_nodes and not 0 < job.spec.deadline_s <= now_s


def _is_cut_off(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether its time is up, and its first node could not say that it has ended before."""
    if now_s < job.end_s or job.preempted_s or not job.is_launched:
        return False
    return hearing.cannot_tell(cluster.nodes[job.node_names[0]], job.start_s, job.end_s, now_s)


def _is_end_untold(cluster: Cluster, in_charge_s: int, now_s: int) -> bool:
    """Whether somebody may not have been able to ask yet how his job has ended."""
    if not hearing.is_unheard(0, in_charge_s, now_s, min(hearing.CLIENTS_S, cluster.settings.min_job_age_s)):
        return False
    return any(end_s < in_charge_s for end_s in cluster.ended.values())


def _purgeable(cluster: Cluster, now_s: int) -> Iterator[int]:
    """Jobs that are over for long enough; the tasks of an array, and the parts of a job, are kept until all are."""
    age_s = cluster.settings.min_job_age_s
    if not age_s:
        return
    alive: dict[int, bool] = {}
    for job_id, end_s in cluster.ended.items():
        if now_s - end_s < age_s or job_id in cluster.buffers:
            continue
        job = cluster.jobs[job_id]
        if (array := job.array) is None:
            if not job.recurs and not (job.parts and _has_a_recent_part(cluster, job, now_s - age_s)):
                yield job_id
            continue
        if array.job_id not in alive:
            alive[array.job_id] = any(
                i not in cluster.ended or i in cluster.buffers for i in cluster.arrays.get(array.job_id, ())
            )
        if not alive[array.job_id]:
            yield job_id


def _has_a_recent_part(cluster: Cluster, job: Job, since_s: int) -> bool:
    """While one of them is known it may be requeued, and needs the others."""
    ids = [part.id for part in cluster.parts_of(job)]
    return any(i not in cluster.ended or cluster.ended[i] > since_s or i in cluster.buffers for i in ids)
