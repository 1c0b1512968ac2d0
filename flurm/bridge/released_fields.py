"""The configuration fields that older machine versions know.

These tables are frozen. That of version 2 defines the portable digest in stored fingerprints. That of version 9 keeps
newer fields out of `Configure` during a rolling upgrade. Adding a machine version requires a table for its predecessor.
"""

from itertools import repeat
from typing import Any

import msgspec

from flurm.config.records import NodeConfig, PartitionConfig
from flurm.core.commands import Configure
from flurm.core.records.burst_buffer import BurstBufferSettings
from flurm.core.records.cluster import AccountingSettings, ConfigRevision, Settings
from flurm.core.records.mcs import Mcs
from flurm.core.records.node_health import QuarantineSettings
from flurm.core.records.nodes import Node, Partition, Switch
from flurm.core.records.power import PowerSaving, SuspendExclusions
from flurm.core.records.record import stored_names
from flurm.core.records.scheduling import (
    BackfillSettings,
    PreemptSettings,
    PrioritySettings,
    PriorityWeights,
    SchedulingSettings,
)

_VERSION_2: dict[type, str] = {
    Configure: "settings nodes partitions fingerprint keep_changes accounting scheduling now_s request_id origin",
    Settings: """
        cluster_name slurm_user_id first_job_id max_job_id max_job_count max_array_size max_node_count min_job_age_s
        kill_wait_s requeue_delay_s over_time_limit_min enforce_part_limits job_requeue max_launch_failures
        requeue_exit requeue_exit_hold default_memory_per_cpu_mib default_memory_per_node_mib max_memory_per_cpu_mib
        max_memory_per_node_mib memory_is_consumed least_loaded kill_invalid_dependency singletons_are_local
        return_to_service priority_type user_may_top licenses switches prolog_slurmctld epilog_slurmctld
        prolog_limit_s epilog_limit_s mail_program resume_timeout_s reboot_program user_triggers cpus_per_gpu
        memory_per_gpu_mib selection jobs_may_spare_cores keeps_partitions keeps_partition_states power buffers
        awaits_prologs prolog_repeats_from users_delete_reservations jobs_may_shrink takes_any_constraint
        takes_any_preference takes_any_license_count""",
    Switch: "name level nodes switches link_speed block_size",
    PowerSaving: """
        resume_program suspend_program resume_fail_program suspend_time_s suspend_timeout_s resume_rate suspend_rate
        kept keeps_changes mends_nodes most_powered requeues_always""",
    SuspendExclusions: "nodes partitions states",
    BurstBufferSettings: """
        directive allowed_users denied_users is_private tears_down_failures poll_s stage_in_s stage_out_s validate_s
        other_s staged_tasks""",
    Node: """
        name index hostname address port cpus boards sockets cores_per_socket threads_per_core real_memory_mib
        tmp_disk_mib weight bcast_address cpu_bind features active_features gres comment extra instance_id
        instance_type declared partitions state flags reason reason_s reason_uid resume_s facts last_busy_s
        used_cores used jobs completing_jobs exclusive_job shared_cores owner lost reboot found used_gres
        system_cores system_memory_mib sleep power_s power_run has_told_address usual_place given_state
        stays_drained""",
    Partition: """
        name nodes node_mask state is_default max_time_min default_time_min min_nodes max_nodes priority_tier
        priority_job_factor default_memory_per_cpu_mib default_memory_per_node_mib max_memory_per_cpu_mib
        max_memory_per_node_mib max_cpus_per_node max_cpus_per_socket over_subscribe max_share exclusive_user hidden
        root_only disable_root_jobs requires_reservation least_loaded cpu_bind grace_time_s over_time_limit_min
        preempt_mode allow_accounts deny_accounts allow_groups allow_qos deny_qos qos alternate allow_alloc_nodes
        billing_weights max_jobs_per_user features_required dynamic_features node_sets cpus_per_gpu
        memory_per_gpu_mib suspend_time_s suspend_timeout_s resume_timeout_s powers_down_on_idle""",
    AccountingSettings: "keeper is_named enforced stored tracks_wckeys has_extern_steps tracked",
    SchedulingSettings: "priorities preempting backfilling over_run_s reservation_prolog reservation_epilog",
    PrioritySettings: "weights flags favors_small max_age_s period_s half_life_s reset",
    PriorityWeights: "age association fair_share size partition qos tres",
    PreemptSettings: "by modes exempt_s youngest_first reorders sends_user_signal slice_s",
    BackfillSettings: """
        depth window_s least_priority least_age_s most_tried most_of_a_partition most_of_a_user most_starts
        limits_block""",
    NodeConfig: """
        name hostname address bcast_address port cpus boards sockets cores_per_socket threads_per_core
        real_memory_mib tmp_disk_mib features gres weight state reason core_spec_count cpu_spec_list
        mem_spec_limit_mib cpu_bind tres_weights restricted_cores_per_gpu""",
    PartitionConfig: """
        name nodes all_nodes alloc_nodes allow_accounts allow_groups allow_qos deny_accounts deny_qos alternate
        cpu_bind default default_time def_cpu_per_gpu def_mem_per_gpu def_mem_per_cpu def_mem_per_node
        disable_root_jobs exclusive_topo exclusive_user dynamic_features features_required grace_time hidden lln
        max_cpus_per_node max_cpus_per_socket max_jobs_per_user max_mem_per_cpu max_mem_per_node max_nodes max_time
        min_nodes over_subscribe over_time_limit power_down_on_idle preempt_mode priority_job_factor priority_tier
        qos req_resv resume_timeout root_only select_type_parameters state suspend_time suspend_timeout topology
        tres_billing_weights""",
}
"""The stored field names of each record, in the order in which that release encodes them."""
_VERSION_9 = _VERSION_2 | {
    Configure: f"{_VERSION_2[Configure]} revision",
    ConfigRevision: "number text user_id author time_s summary",
    Settings: f"""
        {_VERSION_2[Settings]} mcs nodes_enforce_time_limits accounts_output_positions quarantine fence_lease_s
        newer_fields shared_gres_least_loaded shared_gres_spans_gpus packs_serial_at_end has_extra_constraints
        can_reboot feature_helpers topologies proportional_defaults architecture_features max_job_share
        retries_keeping_priority fair_sharing job_retention_s has_lab_defaults share_gpus_between_users
        room_for_cpu_jobs""",
    Mcs: "plugin enforced select private_data groups",
    QuarantineSettings: "min_users max_fraction hold_s weighs_successes",
    Node: f"""
        {_VERSION_2[Node]} job_boot topology configured_topology suspend_time_s displaced_from occupied_gpus
        unreleased_gpus""",
    NodeConfig: f"{_VERSION_2[NodeConfig]} topology suspend_time",
    Partition: f"{_VERSION_2[Partition]} topology exclusive_topo",
    PreemptSettings: f"{_VERSION_2[PreemptSettings]} min_exempt_priority",
    BackfillSettings: f"""
        {_VERSION_2[BackfillSettings]} interval_s max_time_s max_job_assoc max_job_user_part max_backfill_starts
        max_array_reservations one_reservation_per_job reserves_licenses prefers_busy_nodes hetjob_priority""",
}


def _attributes(record: type, stored_fields: str) -> dict[str, str]:
    """Map the space-separated stored names of a record's fields to their attribute names."""
    attribute_of = {stored: name for name, stored in stored_names(record).items()}
    return {stored: attribute_of[stored] for stored in stored_fields.split()}


_VERSION_2_FIELDS = {record: _attributes(record, names) for record, names in _VERSION_2.items()}
KNOWN_FIELDS = {9: {record: _attributes(record, names) for record, names in _VERSION_9.items()}}
"""For each live machine version except the newest, the attribute names of each record by stored name."""


def for_machine_version(command: Configure, version: int) -> Configure:
    """Reset the fields that controllers of state machine `version` cannot decode.

    Fields at their default values are not written to the Raft log.
    """
    if version not in KNOWN_FIELDS:
        return command
    known: Configure = _without_later_fields(command, KNOWN_FIELDS[version])
    return known


def newer_fields_in(records: tuple[Node, ...] | tuple[Partition, ...]) -> set[str]:
    """Return the fields that are set in some of these records, and that versions 2 to 5 did not store."""
    if not records:
        return set()
    known = _VERSION_2_FIELDS[type(records[0])].values()
    newer = [field for field in msgspec.structs.fields(records[0]) if field.name not in known]
    return {field.name for field in newer if any(getattr(record, field.name) != field.default for record in records)}


def as_encoded_by_version_2(value: Any, never_omitted: tuple[str, ...] = ()) -> Any:
    """Convert records to the lists and dictionaries that FLURM release 95a7e4d2 would encode."""
    return _keep_version_2_fields(value, msgspec.to_builtins(value), never_omitted)


def _without_later_fields(value: Any, known: dict[type, dict[str, str]]) -> Any:
    """Copy configuration records recursively, resetting the fields that are not in `known`."""
    if (record := type(value)) in known:
        return record(**{name: _without_later_fields(getattr(value, name), known) for name in known[record].values()})
    return tuple([_without_later_fields(item, known) for item in value]) if record is tuple else value


def _keep_version_2_fields(value: Any, encoded: Any, never_omitted: tuple[str, ...]) -> Any:
    """Return `encoded` with only the configuration fields that state machine version 2 knows.

    `encoded` is `value` converted to lists and dictionaries. Fields come out in version 2's order.
    """
    if (record := type(value)) in _VERSION_2:
        fields = ((stored, getattr(value, name)) for stored, name in _VERSION_2_FIELDS[record].items())
        return {
            stored: _keep_version_2_fields(field, encoded.get(stored, field), never_omitted)
            for stored, field in fields
            if stored in encoded or stored in never_omitted
        }
    return list(map(_keep_version_2_fields, value, encoded, repeat(never_omitted))) if record is tuple else encoded
