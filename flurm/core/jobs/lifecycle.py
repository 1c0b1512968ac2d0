"""The job state machine: how a job gets from PENDING to its end.

    PENDING --start--> RUNNING --batch ended--> COMPLETED | FAILED
    PENDING | RUNNING --cancel--> CANCELLED        RUNNING --time is up--> TIMEOUT
    RUNNING --node lost--> NODE_FAIL               RUNNING | ended --requeue--> PENDING
    RUNNING --gives way--> PREEMPTED               RUNNING <--> SUSPENDED, which ends in the same ways

`TRANSITIONS` is the whole of it; any other event in a state is refused. A job that held resources passes through
COMPLETING, a flag beside its new state, until every node has said that nothing of it is left and EpilogSlurmctld, where
there is one, is done. One that got resources is CONFIGURING, a flag as well, while PrologSlurmctld runs
(`flurm.core.around.programs`).
"""

import os

from flurm.core.around import mail, programs
from flurm.core.commands import (
    BatchEnded,
    EpilogDone,
    ExpireJobs,
    LaunchDone,
    PrologDone,
    PrologTaken,
    PurgeJobs,
    SubmitterGone,
)
from flurm.core.effects import Effect, JobEnded, News, PingNodes, ScheduleSoon, TerminateJob
from flurm.core.jobs import accounts, allocators, open_times, step_ends
from flurm.core.jobs.dependents import before_forgetting, ends_unsatisfied, look_again
from flurm.core.jobs.overdue import is_out_of_time, is_past_deadline
from flurm.core.jobs.submission import LAUNCH_FAILED_HELD, TOO_MANY_LAUNCHES_HELD, waiting_reason
from flurm.core.nodes.barred import is_barred
from flurm.core.outcome import Outcome, rejected
from flurm.core.places import licenses
from flurm.core.policy import precedence, usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.jobs import NO_PAUSE, Job
from flurm.core.records.nodes import Node
from flurm.core.records.occupancy import mark_completing, vacate
from flurm.core.records.statuses import NO_SUCCESS, exit_parts, signal_text
from flurm.core.records.tables import drop_all, put, put_node
from flurm.core.reservations import access

_ENDS = {
    "succeed": JobState.COMPLETED,
    "fail": JobState.FAILED,
    "run out of memory": JobState.OUT_OF_MEMORY,
    "cancel": JobState.CANCELLED,
    "time out": JobState.TIMEOUT,
    "deadline": JobState.DEADLINE,
    "lose node": JobState.NODE_FAIL,
    "preempt": JobState.PREEMPTED,
    "requeue": JobState.PENDING,
}
TRANSITIONS: dict[tuple[JobState, str], JobState] = {
    (JobState.PENDING, "start"): JobState.RUNNING,
    (JobState.PENDING, "cancel"): JobState.CANCELLED,
    (JobState.PENDING, "deadline"): JobState.DEADLINE,
    (JobState.PENDING, "lose node"): JobState.NODE_FAIL,
    **{(state, event): end for state in (JobState.RUNNING, JobState.SUSPENDED) for event, end in _ENDS.items()},
    (JobState.RUNNING, "suspend"): JobState.SUSPENDED,
    (JobState.SUSPENDED, "resume"): JobState.RUNNING,
    **{(state, "requeue"): JobState.PENDING for state in JobState if state.is_finished},
}


_OWN_ENDS = ("succeed", "fail")
"""Who works in an allocation ends it so himself."""
OUT_OF_MEMORY = 253
"""What nodes tell in place of the wait status of what was killed for its memory."""
EPILOG_FAILED = "Epilog error"
FREED: tuple[Effect, ...] = (ScheduleSoon(),)
"""A node may have room now."""
HOLD_FLAGS = JobFlag.SPECIAL_EXIT | JobFlag.REQUEUE_HOLD | JobFlag.RESV_DEL_HOLD
_OF_PLUGINS = (1011, 4020)
"""What a node reports whose required SPANK plugin has failed before the script: the job tries another."""
_ENDED_FROM_OUTSIDE = (JobState.CANCELLED, JobState.TIMEOUT, JobState.DEADLINE, JobState.PREEMPTED)
"""The script's exit status comes after the job's end in these, and is noted then."""


def next_state(state: JobState, event: str) -> JobState:
    """The state after an event. Raises KeyError where the machine knows no such transition."""
    return TRANSITIONS[state, event]


def launch_done(cluster: Cluster, command: LaunchDone) -> Outcome:
    """Note that the batch host has the script; where it could not take it, the job waits again or is held."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.state is not JobState.RUNNING or job.restarts != command.restarts:
        return Outcome(cluster)
    if command.error is None:
        return Outcome(put(cluster, job.with_(launch="sent" if job.is_batch else None)))
    if command.drain_node and command.drain_node in cluster.nodes:
        cluster = _drain(cluster, command.drain_node, command.error, command.now_s)
        return requeue(cluster, job, command.now_s, reason=Reason.LAUNCH_FAILURE, hold=True)
    return launch_failed(cluster, job, command.now_s)


def prolog_taken(cluster: Cluster, command: PrologTaken) -> Outcome:
    """Note that this node is not to be asked for the job's Prolog again."""
    job, node = cluster.jobs.get(command.job_id), cluster.nodes.get(command.node)
    if job is None or node is None or job.restarts != command.restarts or not job.preparing >> node.index & 1:
        return Outcome(cluster)
    return Outcome(put(cluster, job.with_(prolog_taken=job.prolog_taken | 1 << node.index)))


def prolog_done(cluster: Cluster, command: PrologDone) -> Outcome:
    """Note that the job need not wait for this node's Prolog any more."""
    job, node = cluster.jobs.get(command.job_id), cluster.nodes.get(command.node)
    if job is None or node is None or not job.preparing >> node.index & 1:
        return Outcome(cluster)
    others = ~(1 << node.index)
    ready = job.with_(preparing=job.preparing & others, prolog_taken=job.prolog_taken & others)
    return Outcome(put(cluster, ready).with_(jobs_changed_s=command.now_s))


def launch_failed(cluster: Cluster, job: Job, now_s: int, reason: Reason = Reason.NONE) -> Outcome:
    """A job that could not be started waits for its next try; after several of them (MaxBatchRequeue) for its user."""
    failures = job.launch_failures + 1
    if failures < cluster.settings.max_launch_failures or cluster.machine_version < 2:
        return requeue(cluster, job.with_(launch_failures=failures), now_s, reason=reason)
    again = job.with_(launch_failures=0, flags=job.flags | JobFlag.REQUEUE_HOLD, reason_text=TOO_MANY_LAUNCHES_HELD)
    return requeue(cluster, again, now_s, reason=Reason.LAUNCH_FAILURE, hold=True)


def drained(cluster: Cluster, node: Node, reason: str, now_s: int) -> Node:
    """A node that gets no further job, for a fault of its own; a reason that it was taken out for before stays."""
    if is_barred(cluster, node):
        return node
    return node.with_(flags=node.flags | NodeFlag.DRAIN, reason=reason, reason_s=now_s, reason_uid=0)


def _drain(cluster: Cluster, name: str, reason: str, now_s: int) -> Cluster:
    return put_node(cluster, drained(cluster, cluster.nodes[name], reason, now_s)).with_(nodes_changed_s=now_s)


def batch_ended(cluster: Cluster, command: BatchEnded) -> Outcome:
    """The batch script is over: the job ends, with the state its exit status gives.

    Where the node says that nothing is left, it is free at once. Not so after a step: whoever has its credential could
    still launch it, until the node is told that the job has ended.
    """
    outcome = _script_ended(cluster, command)
    told = TerminateJob(command.job_id, (command.node,))
    if not command.nothing_left or command.job_id in cluster.steps or told not in outcome.effects:
        return outcome
    clean = epilog_done(outcome.cluster, EpilogDone(command.job_id, command.node, now_s=command.now_s))
    effects = (*(each for each in outcome.effects if each != told), *clean.effects)
    return Outcome(clean.cluster, outcome.reply, effects)


def _script_ended(cluster: Cluster, command: BatchEnded) -> Outcome:
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if (job.batch_host != command.node and job.node_names) or job.awaits_nodes:
        return rejected(cluster, Refusal.ALREADY_DONE)  # of a run that the node has lost; it need not ask again
    if job.state.is_finished or job.flags & JobFlag.COMPLETING:
        if job.flags & JobFlag.COMPLETING and job.state in _ENDED_FROM_OUTSIDE and not job.exit_status:
            cluster = _ended_late(cluster, job.with_(exit_status=command.exit_status), command.now_s)
        elif job.is_completing and cluster.touched is not None:
            cluster = put(cluster, job)  # the history wants to know what the script has used
        return rejected(cluster, Refusal.ALREADY_DONE)
    if job.state is JobState.PENDING:
        return rejected(cluster, Refusal.JOB_PENDING)
    if command.run is not None and command.run < job.restarts:  # on a machine that was this node then
        return rejected(cluster, Refusal.ALREADY_DONE)
    if command.slurm_rc:
        if command.drain_reason and command.node in cluster.nodes:
            cluster = _drain(cluster, command.node, command.drain_reason, command.now_s)
        if command.slurm_rc in _OF_PLUGINS:
            return _rejected_by_plugin(cluster, job, command)
        return requeue(cluster, job, command.now_s, reason=Reason.LAUNCH_FAILURE, hold=True)
    job = job.with_(exit_status=command.exit_status)
    if job.preempted_s:
        return evict(cluster, job, command.now_s)
    if (again := _requeued_for_its_code(cluster, job, command.now_s)) is not None:
        return again
    if command.exit_status == OUT_OF_MEMORY and cluster.machine_version >= 2:
        return finish(cluster, job, "run out of memory", command.now_s, reason=Reason.OUT_OF_MEMORY)
    if command.exit_status == 0:
        return finish(cluster, job, "succeed", command.now_s)
    if number := exit_parts(command.exit_status)[1]:
        text = f"{Reason.RAISED_SIGNAL}:{number}({signal_text(number)})"
        return finish(cluster, job, "fail", command.now_s, reason=Reason.RAISED_SIGNAL, text=text)
    return finish(cluster, job, "fail", command.now_s, reason=Reason.NON_ZERO_EXIT_CODE)


def _rejected_by_plugin(cluster: Cluster, job: Job, command: BatchEnded) -> Outcome:
    """Retry a job that a SPANK plugin rejected, as far as --no-requeue and MaxBatchRequeue allow."""
    if cluster.machine_version < 3:
        return requeue(cluster, job, command.now_s)
    if job.may_begin_anew:
        return launch_failed(cluster, job, command.now_s)
    failed = job.with_(exit_status=command.exit_status)
    return finish(cluster, failed, "fail", command.now_s, reason=Reason.LAUNCH_FAILURE)


def _ended_late(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Note the status of a script that has outlived its job. One whose time was up may ask for another run by it."""
    cluster = put(cluster, job).with_(jobs_changed_s=now_s)
    again = _as_its_code_says(cluster, job) if job.state is JobState.TIMEOUT and cluster.machine_version >= 2 else None
    if again is None:
        return cluster
    return waiting_anew(cluster, again, now_s, hold=again is not job, delay=True, is_news=False)


def _requeued_for_its_code(cluster: Cluster, job: Job, now_s: int) -> Outcome | None:
    if (again := _as_its_code_says(cluster, job)) is None:
        return None
    cluster = mail.run_failed(cluster, job, JobState.FAILED, now_s) if job.exit_status else cluster
    return requeue(cluster, again, now_s, hold=again is not job, is_news=False)


def _as_its_code_says(cluster: Cluster, job: Job) -> Job | None:
    """The job itself where its exit code has it begin anew (RequeueExit), one marked SPECIAL_EXIT where its user is to
    release it first (RequeueExitHold)."""
    if not job.may_begin_anew or not os.WIFEXITED(job.exit_status & 0xFFFF):
        return None
    code = exit_parts(job.exit_status)[0]
    if code in cluster.settings.requeue_exit_hold:
        return job.with_(flags=job.flags | JobFlag.SPECIAL_EXIT)
    return job if code in cluster.settings.requeue_exit else None


def evict(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End the run of a job that has been preempted."""
    if job.may_begin_anew and precedence.is_requeued(cluster, job):
        return requeue(cluster, job, now_s)
    return finish(cluster, job, "preempt", now_s)


def _run_is_over(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Its bill grows, and its reservation has been of use until now."""
    if job.spec.reservation and (its := cluster.reservations.get(job.spec.reservation)) and its.purge_after_s:
        cluster = cluster.with_(reservations=cluster.reservations.set(its.name, its.with_(used_s=now_s)))
    return usage.charged(cluster, job, now_s)


def finish(
    cluster: Cluster, job: Job, event: str, now_s: int, *, reason: Reason = Reason.NONE, text: str | None = None
) -> Outcome:
    """End a job that holds resources: COMPLETING until its nodes are clean."""
    assert job.allocation is not None
    mask = job.allocation.node_mask
    job = _without_success(cluster, job) if event == "lose node" else job
    # It may have begun, or been resumed, under a leader whose clock was ahead.
    end_s = max(now_s, job.start_s, job.pause.since_s) if cluster.machine_version >= 2 else now_s
    ended = job.with_(
        state=next_state(job.state, event),
        flags=job.flags | JobFlag.COMPLETING,
        reason=reason,
        reason_text=text,
        end_s=end_s,
        pause=job.pause.with_(since_s=end_s) if job.state is JobState.SUSPENDED else job.pause,  # it ran no further
        launch=None,
        preparing=0,
        prolog_taken=0,
        completing=mask,
    )
    cluster, ended = programs.after_end(_run_is_over(cluster, job, now_s), ended, now_s)
    cluster = mark_completing(put(cluster, ended), ended)
    cluster = mail.ended(cluster, ended, now_s)
    cluster, calls = step_ends.with_job(cluster, job)
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    effects = (TerminateJob(ended.id, tuple(cluster.names_in(mask))), JobEnded(ended.id, ended.state.name))
    if event not in _OWN_ENDS:
        calls = (*calls, *allocators.told(job, News.TIME_UP if reason is Reason.TIME_LIMIT else News.OVER))
    return Outcome(cluster, effects=(*effects, *calls))


def requeue(
    cluster: Cluster,
    job: Job,
    now_s: int,
    *,
    reason: Reason = Reason.NONE,
    hold: bool = False,
    delay: bool = True,
    is_news: bool = True,
) -> Outcome:
    """Put a job that holds resources back in the queue; it may start again when its nodes are clean. Where it is held,
    users are told why, unless that `is_news` to nobody. For an allocation nobody would wait again: it is cancelled."""
    if job.is_awaited:
        return finish(cluster, job, "cancel", now_s, reason=reason)
    assert job.allocation is not None
    mask = job.allocation.node_mask
    again = _waiting_again(cluster, job, now_s, reason=reason, hold=hold, delay=delay)
    if not is_news:
        again = again.with_(requeue_held=False)
    again = again.with_(flags=again.flags | JobFlag.COMPLETING, completing=mask)
    cluster, again = programs.after_end(_run_is_over(cluster, job, now_s), again, now_s)
    cluster = mark_completing(put(cluster, again), again)
    cluster = mail.requeued(cluster, job, now_s)
    cluster, calls = step_ends.with_job(cluster, job)
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    return Outcome(cluster, effects=(TerminateJob(job.id, tuple(cluster.names_in(mask))), ScheduleSoon(), *calls))


def requeue_ended(cluster: Cluster, job: Job, now_s: int, *, hold: bool) -> Outcome:
    """Put a job that has ended back in the queue."""
    cluster = waiting_anew(mail.requeued(cluster, job, now_s), job, now_s, hold=hold, delay=True)
    return Outcome(cluster, effects=(ScheduleSoon(),))


def waiting_anew(cluster: Cluster, job: Job, now_s: int, *, hold: bool, delay: bool, is_news: bool = True) -> Cluster:
    """The same without a word to anybody."""
    again = _waiting_again(cluster, job, now_s, reason=Reason.NONE, hold=hold, delay=delay)
    again = again if is_news else again.with_(requeue_held=False)
    if not job.is_completing:
        again = again.with_(allocation=None, node_names=() if cluster.machine_version >= 2 else job.node_names)
    return put(cluster, waiting_reason(cluster, again, now_s)).with_(jobs_changed_s=now_s)


def without_lost_partitions(cluster: Cluster, job: Job) -> Job:
    """A job that names several partitions goes on with those that are left."""
    left = tuple(name for name in job.spec.partitions if name in cluster.partitions)
    if not left or left == job.spec.partitions:
        return job
    partition = job.partition if job.partition in left else left[0]
    return job.with_(spec=job.spec.with_(partitions=left), partition=partition)


def _waiting_again(cluster: Cluster, job: Job, now_s: int, *, reason: Reason, hold: bool, delay: bool) -> Job:
    job = without_lost_partitions(cluster, job) if cluster.machine_version >= 2 else job
    begin_s = max(job.spec.begin_s, now_s + cluster.settings.requeue_delay_s) if delay else job.spec.begin_s
    reservation = access.still_there(cluster, job.spec) if cluster.machine_version >= 2 else job.spec.reservation
    spec = accounts.with_late_defaults(cluster, open_times.after_a_run(cluster, licenses.as_asked(job.spec)))
    again = accounts.queued_anew(job, now_s).with_(
        state=next_state(job.state, "requeue"),
        spec=spec.with_(begin_s=begin_s, reservation=None if job.is_drawn else reservation),
        is_drawn=False,
        pause=NO_PAUSE,
        owed_signals=(),
        reason=reason,
        reason_text=None,
        launch=None,
        preparing=0,
        prolog_taken=0,
        start_s=0,
        end_s=0,
        eligible_s=max(begin_s, now_s),
        submit_s=job.submit_s,
        time_limit_min=None,
        restarts=job.restarts + 1,
        kill_requested_s=0,
    )
    if hold:
        given = job.reason_text if job.reason_text == TOO_MANY_LAUNCHES_HELD else LAUNCH_FAILED_HELD
        text = given if reason is Reason.LAUNCH_FAILURE else None
        again = again.with_(priority=0, hold="user", requeue_held=True, reason_text=text)
    return again


def epilog_done(cluster: Cluster, command: EpilogDone) -> Outcome:
    """One node is clean of the job; when the last one is, the job no longer is COMPLETING.

    A node that was down says so of jobs that it lost, and may then get others; one that still is down is asked to
    register again, and may then be up.
    """
    node = cluster.nodes.get(command.node)
    job = cluster.jobs.get(command.job_id)
    if node is not None and command.job_id in node.lost:
        node = node.with_(lost=tuple(job_id for job_id in node.lost if job_id != command.job_id))
        if command.return_code and node.state is not NodeState.DOWN and cluster.machine_version >= 2:
            node = drained(cluster, node, EPILOG_FAILED, command.now_s)
            cluster = cluster.with_(nodes_changed_s=command.now_s)
        cluster = put_node(cluster, node)
    if node is None or job is None or not job.completing >> node.index & 1:
        came_back = node is not None and node.state is NodeState.DOWN
        return Outcome(cluster, effects=(PingNodes((command.node,)),) if came_back else (ScheduleSoon(),))
    if command.return_code:
        cluster = _drain(cluster, node.name, EPILOG_FAILED, command.now_s)
        node = cluster.nodes[node.name]
    cluster = vacate(cluster, job, node, command.now_s)
    job = settled(cluster, job.with_(completing=job.completing & ~(1 << node.index)), command.now_s)
    cluster = put(cluster, job).with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s)
    return Outcome(cluster, effects=FREED)


def settled(cluster: Cluster, job: Job, now_s: int) -> Job:
    """The job, no longer COMPLETING where neither a node nor EpilogSlurmctld keeps it so."""
    if job.completing or job.epilog_run:
        return job
    job = job.with_(flags=job.flags & ~JobFlag.COMPLETING, ending_steps=())
    if job.state is JobState.PENDING:
        job = job.with_(reason=Reason.NONE) if job.reason is Reason.NODE_DOWN else job
        job = waiting_reason(cluster, job.with_(allocation=None, node_names=()), now_s)
    return job


def cancel_pending(cluster: Cluster, job: Job, now_s: int, *, event: str = "cancel") -> Outcome:
    """End a job that never started."""
    state = next_state(job.state, event)
    job = job if event == "cancel" else _without_success(cluster, job)
    ended = without_hold_flags(cluster, job).with_(
        state=state, start_s=now_s, end_s=now_s, dependencies=(), planned_nodes=0
    )
    cluster = put(cluster, ended).with_(jobs_changed_s=now_s)
    cluster = mail.ended(cluster, ended, now_s)
    return Outcome(cluster, effects=(JobEnded(job.id, state.name), ScheduleSoon(), *allocators.told(job)))


def without_hold_flags(cluster: Cluster, job: Job) -> Job:
    """A held job that ends: clients would go on showing these in place of its state."""
    if job.flags is JobFlag.NONE or cluster.machine_version < 2:
        return job
    return job.with_(flags=job.flags & ~HOLD_FLAGS)


def _without_success(cluster: Cluster, job: Job) -> Job:
    return job if job.exit_status or cluster.machine_version < 2 else job.with_(exit_status=NO_SUCCESS)


def expire(cluster: Cluster, command: ExpireJobs) -> Outcome:
    """End jobs whose time is up."""
    effects: list[Effect] = []
    is_due = is_past_deadline if command.state is JobState.DEADLINE else is_out_of_time
    for job_id in command.ids:
        job = cluster.jobs.get(job_id)
        if job is None or job.state.is_finished:
            continue
        if command.is_by_the_clock and not is_due(cluster, job, command.now_s):
            continue
        event = "deadline" if command.state is JobState.DEADLINE else "time out"
        if job.state is JobState.PENDING:
            if event != "deadline":
                continue
            if cluster.machine_version >= 2:
                job = job.with_(reason=Reason.DEADLINE, reason_text=None)
            outcome = cancel_pending(cluster, job, command.now_s, event=event)
        elif job.preempted_s:
            outcome = evict(cluster, job, command.now_s)
        else:
            reason = Reason.DEADLINE if event == "deadline" else Reason.TIME_LIMIT
            if event == "time out":
                cluster = mail.timed_out(cluster, job, command.now_s)
            outcome = finish(cluster, job, event, command.now_s, reason=reason)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
    return Outcome(cluster, effects=tuple(effects))


def submitter_gone(cluster: Cluster, command: SubmitterGone) -> Outcome:
    """End an allocation that nobody will give back, unless a step has begun in it meanwhile."""
    job = cluster.jobs.get(command.job_id)
    if job is None or not allocators.is_unused(cluster, job):
        return Outcome(cluster)
    return finish(cluster, job, "time out", command.now_s, reason=Reason.INACTIVE_LIMIT)


def wake(cluster: Cluster, now_s: int) -> Outcome:
    """Look again at the jobs for which the clock may have changed something.

    Those that were submitted with a dependency that had failed already end here.
    """
    cluster, effects = look_again(
        cluster, [i for i in cluster.timed if is_woken(cluster, cluster.jobs[i], now_s)], now_s
    )
    return Outcome(cluster.with_(jobs_changed_s=now_s), effects=(*effects, ScheduleSoon()))


def is_woken(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Whether the clock alone may change what a waiting job waits for."""
    if job.reason is Reason.BEGIN_TIME and job.spec.begin_s <= now_s:
        return True
    return any(each.delay_min for each in job.dependencies) or ends_unsatisfied(cluster, job)


def purge(cluster: Cluster, command: PurgeJobs) -> Outcome:
    """Forget ended jobs; an array or a heterogeneous job goes as a whole, when all of it has ended."""
    named = filter(None, map(cluster.jobs.get, dict.fromkeys(command.ids)))
    over = [job for job in named if job.state.is_finished and not job.completing and not job.recurs]
    over = [job for job in over if job.id not in cluster.buffers] if cluster.buffers else over
    if cluster.machine_version >= 2:
        of_arrays = {job.array.job_id for job in over if job.array}
        requeued = {each for each in of_arrays if cluster.arrays[each].unfinished}
        over = [job for job in over if job.array is None or job.array.job_id not in requeued]
        over = [job for job in over if not job.parts or all(e.state.is_finished for e in cluster.parts_of(job))]
        cluster = before_forgetting(cluster, over, command.now_s)
    return Outcome(drop_all(cluster, over).with_(jobs_changed_s=command.now_s))
