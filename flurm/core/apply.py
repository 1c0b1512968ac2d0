"""The entry point of the state machine: apply one command to the cluster state.

`apply` is pure and total. It uses no clock or randomness and never raises for a command that decodes, so the same log
produces the same state on every controller. `RULES` maps each command type to its rule. The rules are those of the
newest machine version; `flurm.core.compat` holds what older versions do differently.
"""

import traceback
from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core import commands as c
from flurm.core import configuration, destinations, gpu_use, logins, personal_credentials, request_dedup, versions
from flurm.core.burst_buffer import script_results as buffer_answers
from flurm.core.burst_buffer import stages as buffer_stages

# Load the old rules now. An import that failed inside a rule would reject the command on this controller alone.
from flurm.core.compat import old_rules  # noqa: F401
from flurm.core.effects import ProgramsChanged, Rejected, RuleFailed
from flurm.core.fencing import rules as fencing
from flurm.core.jobs import (
    accounts,
    cancel,
    copies,
    dependents,
    fair_sharing,
    hetjob,
    interactive,
    lifecycle,
    max_failures,
    pauses,
    pending_signals,
    plans,
    requeues,
    run_reports,
    scrontab,
    submission,
    suspend_gang,
    top,
    updates,
    work_directories,
)
from flurm.core.nodes import dynamic as dynamic_nodes
from flurm.core.nodes import (
    failure_probes,
    future,
    host_credentials,
    job_boot_tick,
    join_tokens,
    maintenance_drains,
    partitions,
    reboots,
    rollout,
)
from flurm.core.nodes import registration as nodes
from flurm.core.nodes import updates as node_updates
from flurm.core.nodes.health import quarantine
from flurm.core.nodes.power import power_save as power
from flurm.core.outcome import Outcome
from flurm.core.policy import priority, usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.reservations import maintenance
from flurm.core.reservations import updates as reservations
from flurm.core.scripts import results, triggers
from flurm.core.steps import lifecycle as step_lifecycle
from flurm.core.steps import time_limits
from flurm.core.storage import damaged_disks, data_sets, full_disks, leftovers, upkeep
from flurm.core.users import rules as users


def _apply_wake(cluster: Cluster, command: c.WakeJobs) -> Outcome:
    """Re-evaluate the pending jobs whose begin time has arrived."""
    return lifecycle.wake(cluster, command.now_s)


def _apply_federation_command(
    cluster: Cluster, command: c.ReceiveSiblingMessages | c.SiblingAcked | c.FederationTick
) -> Outcome:
    """Dispatch a federation command, importing the federation rules on first use."""
    from flurm.core.federation import rules

    return rules.FEDERATION_RULES[type(command)](cluster, command)


RULES: dict[type[msgspec.Struct], Callable[[Cluster, Any], Outcome]] = {
    c.SubmitJob: submission.submit,
    c.UpdateJob: updates.update,
    c.KillJob: cancel.kill,
    c.KillJobs: cancel.kill_many,
    c.RequeueJob: requeues.requeue,
    c.PauseJob: pauses.pause,
    c.ContinueJob: pauses.continue_,
    c.TopJobs: top.move_to_top,
    c.CreateStep: step_lifecycle.create,
    c.StepLaunched: step_lifecycle.handle_launched,
    c.WakeWaitingSteps: step_lifecycle.retry_steps,
    c.WatchSteps: step_lifecycle.add_watcher,
    c.StepEnded: step_lifecycle.handle_ended,
    c.KillStep: step_lifecycle.kill,
    c.UpdateStep: time_limits.update,
    c.ExpireSteps: time_limits.expire,
    c.ApplyPlan: plans.apply_plan,
    c.DecayUsage: usage.apply_decay,
    c.RecalculatePriorities: priority.update_priorities,
    c.SetUsage: usage.set_usage,
    c.SetQuota: fair_sharing.set_quota,
    c.SuspendJob: suspend_gang.handle_suspend_request,
    c.GangTick: suspend_gang.gang_tick,
    c.SuspendAcked: suspend_gang.handle_ack,
    c.LeaseExpired: fencing.handle_expired,
    c.CloseLease: fencing.close,
    c.CreditFrozenTime: fencing.credit_frozen_time,
    c.EndLeaseHold: fencing.end_hold,
    c.SetReservation: reservations.set_reservation,
    c.DeleteReservation: reservations.delete_reservation,
    c.ReservationTick: maintenance.tick,
    c.SetCrontab: scrontab.set_crontab,
    c.ScheduleCronJobs: scrontab.schedule_next_runs,
    c.LaunchDone: lifecycle.handle_launch_done,
    c.BatchEnded: lifecycle.handle_batch_ended,
    c.RecordScriptExit: run_reports.record_script_exit,
    c.RecordOutputStart: run_reports.record_output_start,
    c.RecordOutputEnd: run_reports.record_output_end,
    c.RecordCopies: copies.record,
    c.PrologAccepted: lifecycle.handle_prolog_accepted,
    c.PrologDone: lifecycle.handle_prolog_done,
    c.EpilogDone: lifecycle.handle_epilog_done,
    c.ExpireJobs: lifecycle.expire,
    c.SubmitterGone: lifecycle.handle_submitter_gone,
    c.SubmitterSeen: interactive.record_client_contact,
    c.SetPendingSignals: pending_signals.set_pending_signals,
    c.PurgeJobs: lifecycle.purge,
    c.WakeJobs: _apply_wake,
    c.RegisterNode: nodes.register,
    c.NodesResponded: nodes.handle_responding,
    c.NodesMissing: nodes.handle_not_responding,
    c.NodesProbed: failure_probes.handle_probed,
    c.UpdateNode: node_updates.update,
    c.QuarantineNode: quarantine.drain,
    c.ReleaseNode: quarantine.release,
    c.SetOccupiedGpus: gpu_use.set_occupied,
    c.SetIdleWarning: gpu_use.set_idle_warning,
    c.EndIdleJob: gpu_use.end_idle_job,
    c.EndOverdrawingJob: gpu_use.end_overdrawing_job,
    c.RecordFullDisk: full_disks.record,
    c.RecordDamagedDisk: damaged_disks.record,
    c.RecordLeftovers: leftovers.record,
    c.RecordInputSupport: upkeep.record_input_support,
    c.EndShortages: full_disks.end_shortages,
    c.RecordDirectoryNodes: work_directories.record,
    c.BeginUpload: data_sets.begin_upload,
    c.PublishUpload: data_sets.publish_upload,
    c.RemoveData: data_sets.remove,
    c.ReviseDataVersions: upkeep.apply_revisions,
    c.CreateNodes: dynamic_nodes.create,
    c.DeleteNodes: dynamic_nodes.delete,
    c.ClaimFutureNode: future.claim,
    c.CreatePartition: partitions.create,
    c.UpdatePartition: partitions.update,
    c.DeletePartition: partitions.delete,
    c.ProgramDone: results.handle_program_done,
    c.SendTimeLimitWarnings: results.send_time_limit_warnings,
    c.SetTrigger: triggers.set_trigger,
    c.ClearTriggers: triggers.clear_triggers,
    c.ControllerEvent: triggers.record_controller_event,
    c.RunTriggers: triggers.run_triggers,
    c.DrainNodes: maintenance_drains.drain,
    c.RebootNodes: reboots.request,
    c.RebootTick: job_boot_tick.tick,
    c.RebootSent: reboots.handle_sent,
    c.PowerSaveTick: power.tick,
    c.SetSuspendExclusions: power.set_exclusions,
    c.BurstBufferTick: buffer_answers.tick,
    c.BufferCallDone: buffer_answers.handle_call_done,
    c.CloseQueue: submission.close_queue,
    c.OpenQueue: submission.open_queue,
    c.Configure: configuration.configure,
    c.ChangeRegistry: accounts.change_registry,
    c.AuditAdminRequest: lambda cluster, command: Outcome(cluster),
    c.AccountingAcked: accounts.record_accounting_ack,
    c.CreateJoinToken: join_tokens.create,
    c.UseJoinToken: join_tokens.use,
    c.RevokeJoinToken: join_tokens.revoke,
    c.EnrolHost: host_credentials.enrol,
    c.RetireHost: host_credentials.retire,
    c.ForgetHost: host_credentials.forget,
    c.RotateKeys: host_credentials.rotate,
    c.DeliverKeys: host_credentials.deliver,
    c.StorePackageChunk: rollout.store_chunk,
    c.SetRollout: rollout.replace,
    c.SetHostProgress: rollout.record_progress,
    c.RevokeLogin: logins.revoke_login,
    c.IssueLoginCode: personal_credentials.issue_code,
    c.RedeemLoginCode: personal_credentials.redeem_code,
    c.RevokeCredentials: personal_credentials.revoke,
    c.RecordAccounts: users.record_accounts,
    c.EnrolUser: users.enrol_user,
    c.AddUser: users.add_user,
    c.RemoveUser: users.remove_user,
    c.AddDestination: destinations.add,
    c.RemoveDestination: destinations.remove,
    c.ProbeDestination: destinations.probe,
    c.RecordDelivery: destinations.record_delivery,
    c.ReceiveSiblingMessages: _apply_federation_command,
    c.SiblingAcked: _apply_federation_command,
    c.FederationTick: _apply_federation_command,
}


def _propagate_changes(outcome: Outcome, now_s: int) -> Outcome:
    """Propagate job changes to arrays, hetjob components, burst buffers and dependent jobs until none remain."""
    outcome = max_failures.cancel_remaining_tasks(outcome, now_s) if outcome.cluster.failed_arrays else outcome
    while True:
        outcome = hetjob.propagate_changes(outcome, now_s) if outcome.cluster.changed_components else outcome
        outcome = buffer_stages.propagate_changes(outcome, now_s) if outcome.cluster.changed_buffers else outcome
        cluster, effects = dependents.propagate_changes(outcome.cluster, now_s)
        outcome = Outcome(cluster, outcome.reply, (*outcome.effects, *effects))
        if not (cluster.changed_components or cluster.changed_buffers):
            return outcome


def _run_rule(rule: versions.Rule, cluster: Cluster, command: c.AnyCommand) -> Outcome:
    """Run a command's rule and propagate its changes, through the federation layer if necessary.

    The federation rules are imported only if the cluster is in a federation or is joining one.
    """
    if cluster.federation is None:
        outcome = rule(cluster, command)
        after = outcome.cluster
        if type(command) not in c.FEDERATION_MEMBERSHIP_COMMANDS or not after.registry.federation_of(
            after.settings.cluster_name
        ):
            return _propagate_changes(outcome, command.now_s)
    from flurm.core.federation import rules

    return rules.apply_federated(rule, cluster, command, _propagate_changes)


def apply(cluster: Cluster, command: c.AnyCommand) -> Outcome:
    """Apply one committed command and return the new state, the reply and the effects.

    An exception in a rule is a bug, but the log must remain replayable. The command is then rejected with INTERNAL and
    changes nothing, and a `RuleFailed` effect carries the traceback.
    """
    cached_reply = request_dedup.get_cached_reply(cluster, command.request_id)
    if cached_reply is not None:
        return Outcome(cluster.with_(version=cluster.version + 1), cached_reply)
    try:
        outcome = _run_rule(RULES[type(command)], cluster, command)
    except Exception:
        failure = RuleFailed(type(command).__name__, traceback.format_exc())
        outcome = Outcome(cluster, Rejected(Refusal.INTERNAL), (failure,))
    cache_changes = request_dedup.cache_reply(outcome.cluster, command.request_id, outcome.reply, command.now_s)
    after = outcome.cluster.with_(version=cluster.version + 1, **cache_changes)
    effects = outcome.effects if after.programs is cluster.programs else (*outcome.effects, ProgramsChanged())
    return Outcome(after, outcome.reply, effects)
