"""Jobs that are stopped for a while: by an operator, for a job that outranks them, or to take turns (gang scheduling).

A suspended job keeps its memory, devices and licenses, and its clock stands still. It gives up its cores, and goes on
only when it can have the same ones again. Jobs that take turns have their cores in common anyway, and keep them.
"""

from flurm.core.commands import PauseTold, SuspendJob, TakeTurns
from flurm.core.effects import Effect, PauseJob, ScheduleSoon
from flurm.core.jobs import steps
from flurm.core.jobs.lifecycle import next_state
from flurm.core.jobs.on_target import on_target
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, is_coordinator, is_operator, rejected
from flurm.core.places.placement import has_room
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, Pause
from flurm.core.records.occupancy import occupy, vacate
from flurm.core.records.tables import put


def by_hand(cluster: Cluster, command: SuspendJob) -> Outcome:
    """scontrol suspend and resume."""
    return on_target(cluster, command.target, lambda c, job: _by_hand(c, job, command))


def _by_hand(cluster: Cluster, job: Job, command: SuspendJob) -> Outcome:
    if not (is_operator(cluster, command.user_id) or is_coordinator(cluster, command.user_id, job)):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if job.parts and command.target != Target(job.parts[0]):
        return rejected(cluster, Refusal.NOT_WHOLE_HET_JOB)
    if job.state is JobState.PENDING or job.state.is_finished:
        return rejected(cluster, Refusal.ALREADY_DONE if job.state.is_finished else Refusal.JOB_PENDING)
    if command.resumes and job.state is not JobState.SUSPENDED:
        return rejected(cluster, Refusal.JOB_NOT_SUSPENDED)
    if not job.is_launched:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    job = job.with_(pause=job.pause.with_(by_hand=not command.resumes))
    cluster = put(cluster, job).with_(jobs_changed_s=command.now_s, terms_version=cluster.terms_version + 1)
    if not command.resumes:
        return suspend(cluster, job, command.now_s)
    return _resume(cluster, job, command.now_s) if _has_its_cores(cluster, job) else Outcome(cluster)


def suspend(cluster: Cluster, job: Job, now_s: int, *, keeps_cores: bool = False) -> Outcome:
    """Stop a job, if it runs."""
    if job.state is JobState.RUNNING:
        cluster = usage.charged(cluster, job, now_s)
        job = _turned(job, "suspend", now_s, job.pause.ran_s + max(0, now_s - (job.pause.since_s or job.start_s)))
    return _stored(cluster, job, now_s, is_idle=not keeps_cores)


def _resume(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    stood_s = max(0, now_s - job.pause.since_s)
    if (own := cluster.steps.get(job.id)) is not None:
        running = tuple(step.with_(stood_s=step.stood_s + stood_s) for step in own.running)
        cluster = cluster.with_(steps=cluster.steps.set(job.id, own.with_(running=running)))
    later = job.with_(end_s=job.end_s + stood_s, warned_s=job.warned_s and job.warned_s + stood_s)
    cluster, _, told = _stored(cluster, _turned(later, "resume", now_s, job.pause.ran_s), now_s, is_idle=False)
    outcome = steps.resumed(cluster, job.id, now_s)
    return outcome._replace(effects=(*told, *outcome.effects))


def _turned(job: Job, event: str, now_s: int, ran_s: int) -> Job:
    pause = Pause(now_s, ran_s, job.pause.by_hand, job.pause.turn + 1, job.node_names)
    return job.with_(state=next_state(job.state, event), pause=pause)


def _stored(cluster: Cluster, job: Job, now_s: int, *, is_idle: bool) -> Outcome:
    assert job.allocation is not None
    after = job.with_(allocation=job.allocation.with_(is_idle=is_idle))
    if is_idle != job.allocation.is_idle:
        for name in job.node_names:
            cluster = vacate(cluster, job, cluster.nodes[name], now_s)
        cluster = occupy(cluster, after, now_s)
    cluster = put(cluster, after).with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    return Outcome(cluster, effects=(PauseJob(job.id, job.pause.untold), ScheduleSoon()))


def told(cluster: Cluster, command: PauseTold) -> Outcome:
    """A node has heard whether a job is to run; where that is outdated by now, it hears again."""
    job = cluster.jobs.get(command.job_id)
    if job is None or command.node not in job.pause.untold:
        return Outcome(cluster)
    if command.turn != job.pause.turn:
        return Outcome(cluster, effects=(PauseJob(job.id, (command.node,)),))
    untold = tuple(name for name in job.pause.untold if name != command.node)
    return Outcome(put(cluster, job.with_(pause=job.pause.with_(untold=untold))))


def _has_its_cores(cluster: Cluster, job: Job) -> bool:
    """The parts of a heterogeneous job go on together."""
    return all(_are_free(cluster, each) for each in cluster.parts_of(job) if each.state is JobState.SUSPENDED)


def _are_free(cluster: Cluster, job: Job) -> bool:
    held = job.allocation
    assert held is not None
    return not held.is_idle or all(has_room(cluster, cluster.node_at(s.node), held, s.cores) for s in held.shares)


def turns(cluster: Cluster, now_s: int) -> list[Job]:
    """The jobs that are to stop or to go on now. Higher tiers come first; then who is within his slice, who has waited
    longest, and who has had his slice. No part of a heterogeneous job stops: the others would run on without it."""
    rules = cluster.scheduling.preempting
    is_gang = "gang" in rules.modes

    def takes_part(job: Job) -> bool:
        if job.state is JobState.SUSPENDED:
            return not job.pause.by_hand and _has_its_cores(cluster, job)
        shares = is_gang and job.allocation is not None and job.allocation.shared_in is not None
        return shares and job.state is JobState.RUNNING and job.is_launched and not job.parts

    def place(job: Job) -> tuple[int, int, int, int]:
        since_s = job.pause.since_s or job.start_s
        group = 1 if job.state is JobState.SUSPENDED else 0 if 0 <= now_s - since_s < rules.slice_s else 2
        return -cluster.partitions[job.partition].priority_tier, group, since_s, job.id

    taken, found = dict[int, int](), []
    jobs = [cluster.jobs[job_id] for job_id, until_s in cluster.active.items() if is_gang or not until_s]
    for job in sorted(filter(takes_part, jobs), key=place):
        assert job.allocation is not None
        if runs := not any(taken.get(share.node, 0) & share.cores for share in job.allocation.shares):
            taken |= {share.node: taken.get(share.node, 0) | share.cores for share in job.allocation.shares}
        if runs is not (job.state is JobState.RUNNING):
            found.append(job)
    return found


def take_turns(cluster: Cluster, command: TakeTurns) -> Outcome:
    """Stop those, and let these go on."""
    effects: list[Effect] = []
    for job in turns(cluster, command.now_s):
        if job.state is JobState.RUNNING:
            cluster, _, more = suspend(cluster, job, command.now_s, keeps_cores=True)
        else:
            cluster, _, more = _resume(cluster, job, command.now_s)
        effects += more
    return Outcome(cluster, effects=tuple(effects))
