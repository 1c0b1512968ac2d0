"""`apply`: one command makes one cluster into the next.

It is pure and total: no clock, no chance, no exception for any command that decodes, and the same log gives the same
cluster on every controller. Each command's rules live in the module that the table names; where a later version of the
machine has another rule, and the cluster has switched to it, that one counts (`flurm.core.machine`).
"""

import traceback
from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core import answers, configuration, logins, machine
from flurm.core import commands as c
from flurm.core.around import (
    program_ends,
    triggers,  # fmt: skip
)
from flurm.core.buffers import answers as buffer_answers
from flurm.core.buffers import stages as buffer_stages
from flurm.core.effects import ProgramsChanged, Rejected, RuleFailed
from flurm.core.jobs import (
    accounts,
    allocators,
    dependents,
    kills,
    lifecycle,
    owed_signals,
    parts,
    plans,
    recurring,
    requeues,
    step_ends,
    step_times,
    steps,
    submission,
    suspension,
    top,
    updates,
)
from flurm.core.nodes import dynamic as dynamic_nodes
from flurm.core.nodes import future, join_tokens, partitions, reboots
from flurm.core.nodes import registration as nodes
from flurm.core.nodes import updates as node_updates
from flurm.core.nodes.power import rounds as power
from flurm.core.outcome import Outcome
from flurm.core.policy import priority, usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.reservations import changes as reservations
from flurm.core.reservations import upkeep


def _wake(cluster: Cluster, command: c.Wake) -> Outcome:
    return lifecycle.wake(cluster, command.now_s)


def _of_a_federation(cluster: Cluster, command: c.Hear | c.Delivered | c.TendFederation) -> Outcome:
    from flurm.core.federation import rules

    return rules.OWN[type(command)](cluster, command)


RULES: dict[type[msgspec.Struct], Callable[[Cluster, Any], Outcome]] = {
    c.SubmitJob: submission.submit,
    c.UpdateJob: updates.update,
    c.KillJob: kills.kill,
    c.KillJobs: kills.kill_many,
    c.RequeueJob: requeues.requeue,
    c.TopJobs: top.top,
    c.CreateStep: steps.create,
    c.StepLaunched: steps.launched,
    c.CallWaitingSteps: step_ends.call_more,
    c.WatchSteps: steps.watch,
    c.StepEnded: steps.ended,
    c.KillStep: steps.kill,
    c.UpdateStep: step_times.update,
    c.ExpireSteps: step_times.expire,
    c.ApplyPlan: plans.carry_out,
    c.Reckon: usage.reckon,
    c.Rank: priority.rank,
    c.SetUsage: usage.set_usage,
    c.SuspendJob: suspension.by_hand,
    c.TakeTurns: suspension.take_turns,
    c.PauseTold: suspension.told,
    c.Reserve: reservations.reserve,
    c.Unreserve: reservations.unreserve,
    c.TendReservations: upkeep.tend,
    c.SetCrontab: recurring.set_crontab,
    c.Recur: recurring.recur,
    c.LaunchDone: lifecycle.launch_done,
    c.BatchEnded: lifecycle.batch_ended,
    c.PrologTaken: lifecycle.prolog_taken,
    c.PrologDone: lifecycle.prolog_done,
    c.EpilogDone: lifecycle.epilog_done,
    c.ExpireJobs: lifecycle.expire,
    c.SubmitterGone: lifecycle.submitter_gone,
    c.SubmitterSeen: allocators.seen,
    c.OweSignals: owed_signals.note,
    c.PurgeJobs: lifecycle.purge,
    c.Wake: _wake,
    c.RegisterNode: nodes.register,
    c.NodesResponded: nodes.responded,
    c.NodesMissing: nodes.missing,
    c.UpdateNode: node_updates.update,
    c.CreateNodes: dynamic_nodes.create,
    c.DeleteNodes: dynamic_nodes.delete,
    c.TakeFutureNode: future.take,
    c.CreatePartition: partitions.create,
    c.UpdatePartition: partitions.update,
    c.DeletePartition: partitions.delete,
    c.ProgramDone: program_ends.done,
    c.RemindJobs: program_ends.remind_jobs,
    c.SetTrigger: triggers.set_trigger,
    c.ClearTriggers: triggers.clear,
    c.ControllerEvent: triggers.controller_event,
    c.RunTriggers: triggers.run,
    c.RebootNodes: reboots.request,
    c.LookAtReboots: reboots.look,
    c.RebootTold: reboots.told,
    c.LookAtPower: power.look,
    c.KeepPowered: power.keep,
    c.LookAtBuffers: buffer_answers.look,
    c.BufferCallDone: buffer_answers.done,
    c.CloseQueue: submission.close_queue,
    c.OpenQueue: submission.open_queue,
    c.Configure: configuration.configure,
    c.ChangeRegistry: accounts.change_registry,
    c.Ordered: lambda cluster, command: Outcome(cluster),
    c.Reported: accounts.reported,
    c.CreateJoinToken: join_tokens.create,
    c.UseJoinToken: join_tokens.use,
    c.RevokeJoinToken: join_tokens.revoke,
    c.EndLogin: logins.end,
    c.Hear: _of_a_federation,
    c.Delivered: _of_a_federation,
    c.TendFederation: _of_a_federation,
}


def _settled(outcome: Outcome, now_s: int) -> Outcome:
    """What else follows for jobs that belong together, for burst buffers, and for those that wait for others."""
    while True:
        outcome = parts.settle(outcome, now_s) if outcome.cluster.moved_parts else outcome
        outcome = buffer_stages.settle(outcome, now_s) if outcome.cluster.moved_buffers else outcome
        cluster, more = dependents.settle(outcome.cluster, now_s)
        outcome = Outcome(cluster, outcome.reply, (*outcome.effects, *more))
        if not (cluster.moved_parts or cluster.moved_buffers):
            return outcome


def _carried_out(rule: machine.Rule, cluster: Cluster, command: c.AnyCommand) -> Outcome:
    """A cluster that is in no federation, and does not come into one, has not even imported its rules."""
    if cluster.federation is None:
        outcome = rule(cluster, command)
        after = outcome.cluster
        if type(command) not in c.NAMING_MEMBERS or not after.registry.federation_of(after.settings.cluster_name):
            return _settled(outcome, command.now_s)
    from flurm.core.federation import rules

    return rules.carry_out(rule, cluster, command, _settled)


def apply(cluster: Cluster, command: c.AnyCommand) -> Outcome:
    """Apply one committed command.

    A rule that fails is a bug, but a log that cannot be replayed would be a catastrophe: the command then changes
    nothing, its sender is told so, and the `RuleFailed` effect carries what went wrong.
    """
    known = answers.remembered(cluster, command.request_id)
    if known is not None:
        return Outcome(cluster.with_(version=cluster.version + 1), known)
    try:
        rule = machine.later_rule(cluster.machine_version, type(command)) or RULES[type(command)]
        outcome = _carried_out(rule, cluster, command)
    except Exception:
        failed = RuleFailed(type(command).__name__, traceback.format_exc())
        outcome = Outcome(cluster, Rejected(Refusal.INTERNAL), (failed,))
    kept = answers.with_answer(outcome.cluster, command.request_id, outcome.reply, command.now_s)
    after = outcome.cluster.with_(version=cluster.version + 1, **kept)
    effects = outcome.effects if after.programs is cluster.programs else (*outcome.effects, ProgramsChanged())
    return Outcome(after, outcome.reply, effects)
