"""The table of old rules for each machine version.

A row pairs a current rule with the implementation that was used up to that version. A version also inherits the rows of
later versions, so a rule is listed only under the last version before it changed.
"""

from flurm.core import configuration, pools, rejection_texts, request_dedup
from flurm.core.compat import v2, v3, v4, v5, v6, v7, v8, v9
from flurm.core.compat.dispatch import replace, rule_table
from flurm.core.compat.v1 import configuration as v1_configuration
from flurm.core.compat.v1 import dependencies as v1_dependencies
from flurm.core.compat.v1 import job_end as v1_job_end
from flurm.core.compat.v1 import job_start as v1_job_start
from flurm.core.compat.v1 import job_updates as v1_job_updates
from flurm.core.compat.v1 import nodes as v1_nodes
from flurm.core.compat.v1 import scripts as v1_scripts
from flurm.core.compat.v1 import selection as v1_selection
from flurm.core.compat.v1 import signals as v1_signals
from flurm.core.compat.v1 import submission as v1_submission
from flurm.core.jobs import (
    access_checks,
    accounts,
    arrays,
    batch_host,
    cancel,
    defaults,
    dependencies,
    dependents,
    derived_fields,
    expedite,
    fair_sharing,
    interactive,
    leaving_default,
    lifecycle,
    master_ports,
    pauses,
    plans,
    qos_lists,
    requeues,
    resize,
    run_reports,
    runs,
    submission,
    target_actions,
    task_licenses,
    top,
    updates,
    validation,
    warning_signal,
)
from flurm.core.nodes import (
    admin_states,
    config_changes,
    drain,
    gres_validation,
    job_boots,
    numbering,
    partitions,
    reboots,
    registration,
)
from flurm.core.nodes import updates as node_updates
from flurm.core.nodes.health import quarantine
from flurm.core.policy import priority, usage
from flurm.core.records import tables
from flurm.core.reservations import maintenance
from flurm.core.reservations import updates as reservation_updates
from flurm.core.scripts import mail, prolog_epilog, triggers
from flurm.core.select import (
    free_resources,
    gres_request,
    memory,
)
from flurm.core.steps import last_step
from flurm.core.steps import lifecycle as step_lifecycle
from flurm.core.steps import select as step_select
from flurm.core.storage import data_sets

VERSION_1 = rule_table(
    # Job submission, defaults and the reply cache
    replace(access_checks.check_access, v1_submission.check_access),
    replace(accounts.drop_invalid_account, v1_submission.drop_invalid_account),
    replace(defaults.implicit_partition, v1_submission.implicit_partition),
    replace(defaults.resolve_alternate, v1_submission.resolve_alternate),
    replace(defaults.with_partition_defaults, v1_submission.with_partition_defaults),
    replace(submission.recheck_submission, v1_submission.recheck_submission),
    replace(submission.with_fixed_priority, v1_submission.with_fixed_priority),
    replace(validation.count_user_jobs, v1_submission.count_user_jobs),
    replace(validation.never_existed, v1_submission.never_existed),
    replace(validation.violation_rejects_job, v1_submission.violation_rejects_job),
    replace(request_dedup.age_replies, v1_submission.age_replies),
    # Job dependencies
    replace(arrays.cancel_tasks, v1_dependencies.cancel_tasks),
    replace(dependencies.has_special_exit, v1_dependencies.has_special_exit),
    replace(dependencies.array_end_states, v1_dependencies.array_end_states),
    replace(dependencies.is_per_task, v1_dependencies.is_per_task),
    replace(dependencies.blocks_singleton, v1_dependencies.blocks_singleton),
    replace(dependencies.state_without_target, v1_dependencies.state_without_target),
    replace(dependencies.is_delay_over, v1_dependencies.is_delay_over),
    replace(dependencies.has_ended, v1_dependencies.has_ended),
    replace(dependents.propagate_changes, v1_dependencies.propagate_changes),
    replace(dependents.affected_dependents, v1_dependencies.affected_dependents),
    replace(tables.awaited_job_ids, v1_dependencies.awaited_job_ids),
    replace(submission.mark_dependencies_satisfied, v1_dependencies.mark_dependencies_satisfied),
    # Node selection
    replace(free_resources.confining_switches, v1_selection.confining_switches),
    replace(memory.is_memory_checked, v1_selection.is_memory_checked),
    replace(memory.whole_node_memory_mib, v1_selection.whole_node_memory_mib),
    # Priorities, plans and the start of jobs
    replace(accounts.invalidate_plans, v1_job_start.invalidate_plans),
    replace(batch_host.batch_host_first, v1_job_start.batch_host_first),
    replace(defaults.spec_at_start, v1_job_start.spec_at_start),
    replace(plans.mark_unthrottled, v1_job_start.mark_unthrottled),
    replace(plans.is_still_eligible, v1_job_start.is_still_eligible),
    replace(plans.is_too_late_to_start, v1_job_start.is_too_late_to_start),
    replace(plans.start_time_limit_min, v1_job_start.start_time_limit_min),
    replace(plans.awaited_prolog_nodes, v1_job_start.awaited_prolog_nodes),
    replace(priority.queued_since_s, v1_job_start.queued_since_s),
    # The end, requeue and purge of jobs
    replace(lifecycle.handle_launch_failure, v1_job_end.handle_launch_failure),
    replace(lifecycle.finish_out_of_memory, v1_job_end.finish_out_of_memory),
    replace(lifecycle.record_late_exit, v1_job_end.record_late_exit),
    replace(lifecycle.end_time_s, v1_job_end.end_time_s),
    replace(lifecycle.without_nodes, v1_job_end.without_nodes),
    replace(lifecycle.prune_partitions_for_next_run, v1_job_end.prune_partitions_for_next_run),
    replace(lifecycle.reservation_after_requeue, v1_job_end.reservation_after_requeue),
    replace(lifecycle.drain_for_late_epilog, v1_job_end.drain_for_late_epilog),
    replace(lifecycle.without_hold_flags, v1_job_end.without_hold_flags),
    replace(lifecycle.with_failure_status, v1_job_end.with_failure_status),
    replace(lifecycle.expire_pending, v1_job_end.expire_pending),
    replace(lifecycle.remove_finished, v1_job_end.remove_finished),
    replace(requeues.check_requeue_state, v1_job_end.check_requeue_state),
    replace(requeues.with_special_exit, v1_job_end.with_special_exit),
    replace(usage.charged_tres, v1_job_end.charged_tres),
    # Job updates, holds and `scontrol top`
    replace(arrays.task_id_limit, v1_job_updates.task_id_limit),
    replace(resize.is_resize_request, v1_job_updates.is_resize_request),
    replace(target_actions.undo_split, v1_job_updates.undo_split),
    replace(top.reorder, v1_job_updates.reorder),
    replace(top.records_to_promote, v1_job_updates.records_to_promote),
    replace(top.shift_priority, v1_job_updates.shift_priority),
    replace(updates.rewind_priority_counter, v1_job_updates.rewind_priority_counter),
    replace(updates.throttle_ended_tasks, v1_job_updates.throttle_ended_tasks),
    replace(updates.check_dependencies, v1_job_updates.check_dependencies),
    replace(updates.drop_unchanged, v1_job_updates.drop_unchanged),
    replace(updates.with_throttle, v1_job_updates.with_throttle),
    replace(updates.check_priority_lasts, v1_job_updates.check_priority_lasts),
    replace(updates.validate_updated_job, v1_job_updates.validate_updated_job),
    replace(updates.candidate_partitions, v1_job_updates.candidate_partitions),
    replace(updates.with_spec_changes, v1_job_updates.with_spec_changes),
    replace(updates.may_replace_hold, v1_job_updates.may_replace_hold),
    replace(updates.prepare_explicit_priority, v1_job_updates.prepare_explicit_priority),
    replace(updates.without_nice, v1_job_updates.without_nice),
    replace(updates.clear_hold_status, v1_job_updates.clear_hold_status),
    replace(derived_fields.recompute_derived, v1_job_updates.recompute_derived),
    # Signals, cancellation and steps
    replace(cancel.cancel_requeued, v1_signals.cancel_requeued),
    replace(cancel.signal_job, v1_signals.signal_job),
    replace(cancel.kills_unreachable_shell, v1_signals.kills_unreachable_shell),
    replace(warning_signal.is_due, v1_signals.is_due),
    replace(interactive.can_ping_client, v1_signals.can_ping_client),
    replace(step_lifecycle.ending_step_status, v1_signals.ending_step_status),
    # Node updates, reboots and registration
    replace(resize.survives_node_failure, v1_nodes.survives_node_failure),
    replace(admin_states.has_invalid_registration, v1_nodes.has_invalid_registration),
    replace(admin_states.with_state_flags, v1_nodes.with_state_flags),
    replace(admin_states.resume, v1_nodes.resume),
    replace(admin_states.store_and_ping, v1_nodes.store_and_ping),
    replace(drain.is_drained_or_failing, v1_nodes.is_drained_or_failing),
    replace(gres_validation.needs_gres_report, v1_nodes.needs_gres_report),
    replace(reboots.on_set_down, v1_nodes.on_set_down),
    replace(reboots.reason_before_reboot, v1_nodes.reason_before_reboot),
    replace(registration.clear_configured_reason, v1_nodes.clear_configured_reason),
    replace(registration.mark_invalid, v1_nodes.mark_invalid),
    replace(registration.clear_invalid, v1_nodes.clear_invalid),
    replace(registration.return_to_service, v1_nodes.return_to_service),
    replace(registration.requeue_for_lost_node, v1_nodes.requeue_for_lost_node),
    replace(registration.mark_not_responding, v1_nodes.mark_not_responding),
    replace(node_updates.update_nodes, v1_nodes.update_nodes),
    # Reconfiguration and partitions
    replace(configuration.check_cluster_name, v1_configuration.check_cluster_name),
    replace(configuration.check_truncation, v1_configuration.check_truncation),
    replace(configuration.apply_job_id_range, v1_configuration.apply_job_id_range),
    replace(config_changes.allocate_running_memory, v1_configuration.allocate_running_memory),
    replace(config_changes.with_cores_renumbered, v1_configuration.with_cores_renumbered),
    replace(config_changes.enter_configured_state, v1_configuration.enter_configured_state),
    replace(numbering.remap_job, v1_configuration.remap_job),
    replace(partitions.with_partition_changes, v1_configuration.with_partition_changes),
    replace(partitions.is_partition_needed, v1_configuration.is_partition_needed),
    replace(partitions.apply_changed_limits, v1_configuration.apply_changed_limits),
    replace(partitions.check_partition, v1_configuration.check_partition),
    # Mail and triggers
    replace(mail.queued_time_s, v1_scripts.queued_time_s),
    replace(mail.notify_run_failed, v1_scripts.notify_run_failed),
    replace(mail.end_mail_type, v1_scripts.end_mail_type),
    replace(mail.has_killed_task, v1_scripts.has_killed_task),
    replace(mail.has_requeues_to_report, v1_scripts.has_requeues_to_report),
    replace(mail.notify_requeue, v1_scripts.notify_requeue),
    replace(mail.subject_prefix, v1_scripts.subject_prefix),
    replace(triggers.has_duplicate, v1_scripts.has_duplicate),
    replace(triggers.format_hostlist, v1_scripts.format_hostlist),
)

VERSION_2 = rule_table(
    replace(lifecycle.handle_spank_rejection, v2.handle_spank_rejection),
    replace(top.reorder_each_queue, v2.reorder_each_queue),
    replace(top.share_cost, v2.share_cost),
    replace(pools.admits_job, v2.admits_job),
    replace(prolog_epilog.fits_program_reserve, v2.fits_program_reserve),
    replace(triggers.fits_trigger_reserve, v2.fits_trigger_reserve),
    replace(rejection_texts.template_of, v2.template_of),
)

VERSION_3 = rule_table(
    replace(priority.rank_alternatives, v3.rank_alternatives),
    replace(priority.rank_requeued, v3.rank_requeued),
    replace(qos_lists.split_list, v3.split_list),
    replace(qos_lists.has_invalid_list, v3.has_invalid_list),
)

VERSION_4 = rule_table(
    replace(expedite.is_requested, v4.is_requested),
    replace(runs.record_run, v4.record_run),
    replace(registration.handle_daemon_change, v4.handle_daemon_change),
    replace(run_reports.record_peak_memory, v4.record_peak_memory),
)

VERSION_5 = rule_table(
    replace(task_licenses.recompute_totals, v5.recompute_totals),
    replace(gres_request.gres_policy, v5.gres_policy),
    replace(partitions.is_partition_needed, v5.is_partition_needed),
)

VERSION_6 = rule_table(
    replace(quarantine.hold_time_s, v6.hold_time_s),
    replace(registration.displace_other_nodes, v6.displace_other_nodes),
    replace(registration.has_changed_runtime, v6.has_changed_runtime),
    replace(lifecycle.can_hide_dead_node, v6.can_hide_dead_node),
    replace(last_step.record_end, v6.record_step_end),
    replace(configuration.is_removed, v6.is_removed),
    replace(job_boots.resume_activates_features, v6.resume_activates_features),
    replace(maintenance.replace_allocated_nodes, v6.replace_allocated_nodes),
)

VERSION_7 = rule_table(
    replace(fair_sharing.find_submitter, v7.find_submitter),
    replace(step_select.repeats_per_socket_request, v7.repeats_per_socket_request),
    replace(step_select.without_per_socket_gres, v7.without_per_socket_gres),
    replace(reservation_updates.has_cores_for_each_node, v7.has_cores_for_each_node),
)

VERSION_8 = rule_table(
    replace(registration.min_tmp_disk_percent, v8.min_tmp_disk_percent),
    replace(leaving_default.move_usage_and_jobs, v8.move_usage_and_jobs),
    replace(leaving_default.in_present_account, v8.in_present_account),
    replace(data_sets.remember_last_number, v8.remember_last_number),
    replace(runs.lacked_directory, v8.lacked_directory),
)

VERSION_9 = rule_table(
    replace(master_ports.choose_offset, v9.choose_port_offset),
    replace(requeues.is_delayed, v9.is_delayed),
    replace(pauses.without_requeue_delay, v9.without_requeue_delay),
)

OLD_RULES = {
    1: VERSION_1,
    2: VERSION_2,
    3: VERSION_3,
    4: VERSION_4,
    5: VERSION_5,
    6: VERSION_6,
    7: VERSION_7,
    8: VERSION_8,
    9: VERSION_9,
}
"""The table of each supported version except the newest."""
