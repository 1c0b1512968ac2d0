"""Conversion of the configuration to a `Configure` command with settings, nodes and partitions."""

import os
from typing import Any

import msgspec

from flurm.bridge.detected_hardware import without_hardware
from flurm.bridge.fingerprints import compute_fingerprint, is_same_config
from flurm.bridge.node_rank import rank_nodes
from flurm.bridge.nodes.prologs_health_checks import awaits_prologs
from flurm.bridge.released_fields import newer_fields_in
from flurm.config import ConfigFiles, config_mtime_s, effective_config, load_configless_files
from flurm.config.accounting import build_accounting_settings, job_retention_s
from flurm.config.burst_buffer import burst_buffer_settings
from flurm.config.cpu_bind import parse_cpu_bind
from flurm.config.mcs import build_mcs_settings
from flurm.config.power import build_power_saving
from flurm.config.power_actions import controller_reboot_program
from flurm.config.reconfigure import check_utf8
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.config.scheduling import build_scheduling_settings
from flurm.core.commands import Configure
from flurm.core.jobs.targets import parse_tasks
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState
from flurm.core.records.node_health import QuarantineSettings
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select.demand import SELECT_TYPE_PARAMETERS
from flurm.core.select.node_share import specialized_core_mask
from flurm.slurm import name_service
from protocol.constants import CpuBind
from protocol.hostlist import fold
from protocol.versions import Version

__all__ = [
    "LoadedConfig",
    "build_configure_command",
    "build_reconfigure_command",
    "is_same_config",
    "node_from_config",
    "prepare_config",
]


class LoadedConfig(msgspec.Struct, frozen=True):
    """A loaded configuration with its fingerprint and the files served in configless mode."""

    config: Config
    fingerprint: str
    changed_s: int
    """The modification time of the newest file."""
    files: ConfigFiles | None = None


def prepare_config(config: Config) -> LoadedConfig:
    """Validate a newly loaded configuration and collect its fingerprint, modification time and files.

    Raises OSError or ConfigError.
    """
    check_utf8(config)
    fingerprint = build_configure_command(config, now_s=0, keep_changes=True).fingerprint
    return LoadedConfig(config, fingerprint, config_mtime_s(config), load_configless_files(config))


def build_configure_command(config: Config, *, now_s: int, keep_changes: bool) -> Configure:
    """Build the command that applies a configuration to the cluster.

    `keep_changes` asks to preserve the changes that were made at run time with scontrol.
    """
    command = _build_unstamped_command(config, now_s)
    fingerprint = compute_fingerprint(command, config)
    if config.detected_keys:
        written = without_hardware(config)
        digests = compute_fingerprint(_build_unstamped_command(written, now_s), written)
        fingerprint = digests._replace(generation=fingerprint.generation, portable=fingerprint.portable)
    return command.with_(keep_changes=keep_changes, fingerprint=str(fingerprint))


def _build_unstamped_command(config: Config, now_s: int) -> Configure:
    settings = _build_settings(config)
    nodes = tuple(node_from_config(entry, index, now_s) for index, entry in enumerate(config.nodes))
    if settings.power is not None:
        nodes = tuple(
            node.with_(flags=NodeFlag.CLOUD) if entry.state.upper() == "CLOUD" else node
            for node, entry in zip(nodes, config.nodes, strict=True)
        )
    partitions = tuple(_partition_from_config(entry, config) for entry in config.partitions)
    settings = settings.with_(newer_fields=tuple(sorted(newer_fields_in(nodes) | newer_fields_in(partitions))))
    return Configure(
        now_s=now_s,
        settings=settings,
        nodes=rank_nodes(nodes, config),
        partitions=partitions,
        accounting=build_accounting_settings(config),
        scheduling=build_scheduling_settings(config),
    )


def build_reconfigure_command(loaded: LoadedConfig, running: Config, *, now_s: int, keep_changes: bool) -> Configure:
    """Build the command that applies reloaded files to a controller that currently uses `running`.

    Settings that need a restart keep their running values, because the processes still use them. The fingerprint and
    the cluster name come from the files; the core rejects a changed name.
    """
    config = msgspec.structs.replace(effective_config(running, loaded.config), cluster_name=loaded.config.cluster_name)
    return build_configure_command(config, now_s=now_s, keep_changes=keep_changes).with_(fingerprint=loaded.fingerprint)


def _build_settings(config: Config) -> Settings:
    """Extract from slurm.conf the cluster-wide settings that are stored in the replicated state."""
    return Settings(
        cluster_name=config.cluster_name,
        slurm_user_id=slurm_user_id(config),
        first_job_id=config.first_job_id,
        max_job_id=config.max_job_id,
        max_job_count=config.max_job_count,
        max_job_share=config.max_job_share,
        retries_keeping_priority=config.retries_keeping_priority,
        max_array_size=config.max_array_size,
        max_node_count=config.max_node_count,
        min_job_age_s=config.min_job_age,
        job_retention_s=job_retention_s(config),
        kill_wait_s=config.kill_wait,
        fence_lease_s=config.fence_lease,
        over_time_limit_min=UNLIMITED if config.over_time_limit is None else config.over_time_limit,
        nodes_enforce_time_limits=config.slurm_conf is None,
        accounts_output_positions=config.slurm_conf is None,
        enforce_part_limits=config.enforce_part_limits,
        job_requeue=config.job_requeue,
        max_launch_failures=config.max_batch_requeue,
        requeue_delay_s=1 + (config.cred_expire if config.requeue_delay is None else config.requeue_delay),
        requeue_exit=config.requeue_exit,
        requeue_exit_hold=config.requeue_exit_hold,
        default_memory_per_cpu_mib=config.def_mem_per_cpu,
        default_memory_per_node_mib=config.def_mem_per_node,
        max_memory_per_cpu_mib=config.max_mem_per_cpu,
        max_memory_per_node_mib=config.max_mem_per_node,
        memory_is_consumed="MEMORY" in config.select_type_parameters.upper(),
        least_loaded="CR_LLN" in config.select_type_parameters.upper().split(","),
        kill_invalid_dependency=config.kill_invalid_depend,
        singletons_are_local=config.disable_remote_singleton,
        return_to_service=config.return_to_service,
        priority_type=config.priority_type.removeprefix("priority/"),
        user_may_top=config.enable_user_top,
        users_delete_reservations=config.user_resv_delete,
        jobs_may_shrink=not config.disable_job_shrink,
        takes_any_constraint=config.ignore_constraint_validation,
        takes_any_preference=config.ignore_prefer_validation,
        takes_any_license_count=config.allow_zero_lic,
        licenses=config.licenses or None,
        switches=config.switches,
        topologies=config.topologies,
        prolog_slurmctld=config.prolog_slurmctld,
        epilog_slurmctld=config.epilog_slurmctld,
        awaits_prologs=awaits_prologs(config),
        prolog_repeats_from=int(Version.V24_11) if config.prolog else 0,
        prolog_limit_s=config.prolog_limit_s,
        epilog_limit_s=config.epilog_limit_s,
        mail_program=config.mail_prog or DEFAULT_MAIL_PROGRAM,
        resume_timeout_s=config.resume_timeout or _MAX_RESUME_TIMEOUT_S,
        reboot_program=controller_reboot_program(config, config.reboot_program),
        user_triggers=config.allow_user_triggers,
        cpus_per_gpu=config.def_cpu_per_gpu,
        memory_per_gpu_mib=config.def_mem_per_gpu,
        shared_gres_least_loaded="ll_shared_gres" in config.select_type_parameters.lower(),
        shared_gres_spans_gpus="multiple_sharing_gres_pj" in config.select_type_parameters.lower(),
        selection=tuple(option for option in SELECT_TYPE_PARAMETERS if option in config.select_type_parameters.lower()),
        allows_spec_resources=config.allow_spec_resources_usage,
        keeps_partitions=config.keep_part_info,
        keeps_partition_states=config.keep_part_state,
        power=build_power_saving(config),
        buffers=burst_buffer_settings(config),
        mcs=build_mcs_settings(config),
        quarantine=_build_quarantine_settings(config),
        packs_serial_at_end=config.pack_serial_at_end,
        has_extra_constraints=config.extra_constraints,
        can_reboot=bool(config.reboot_program),
        feature_helpers=config.feature_helpers,
        has_lab_defaults=config.slurm_conf is None,
        fair_sharing=config.fair_sharing,
        proportional_defaults=config.proportional_defaults,
        share_gpus_between_users=config.share_gpus_between_users,
        room_for_cpu_jobs=config.room_for_cpu_jobs,
        architecture_features=config.architecture_features,
    )


def _build_quarantine_settings(config: Config) -> QuarantineSettings | None:
    if not config.quarantine:
        return None
    return QuarantineSettings(
        config.quarantine_min_users, config.quarantine_max_fraction, config.quarantine_hold_time, weighs_successes=True
    )


_MAX_RESUME_TIMEOUT_S = 0xFFFF
"""The value of ResumeTimeout=INFINITE."""
DEFAULT_MAIL_PROGRAM = "/bin/mail"
"""The code that runs this program falls back to /usr/bin/mail if it does not exist."""


def slurm_user_id(config: Config) -> int:
    """Return the uid of SlurmUser, or this process's effective uid if SlurmUser is root or unknown."""
    return name_service.uid_of(config.slurm_user) or os.geteuid()


def node_from_config(node: NodeConfig, index: int, now_s: int) -> Node:
    """Build the core's record of a configured node that has not registered yet."""
    state, flags = _parse_node_state(node.state)
    reason = node.reason if flags or node.state.upper() in ("DOWN", "FUTURE", "CLOUD") else None
    record = Node(
        name=node.name,
        index=index,
        hostname=node.hostname or node.name,
        address=node.address or node.hostname or node.name,
        bcast_address=node.bcast_address,
        port=node.port,
        cpus=node.cpus,
        boards=node.boards,
        sockets=node.sockets,
        cores_per_socket=node.cores_per_socket,
        threads_per_core=node.threads_per_core,
        real_memory_mib=node.real_memory_mib,
        tmp_disk_mib=node.tmp_disk_mib,
        weight=node.weight,
        cpu_bind=_parse_cpu_bind(node.cpu_bind),
        features=node.features,
        gres=node.gres,
        state=state,
        flags=flags,
        reason=reason,
        system_memory_mib=node.mem_spec_limit_mib,
        topology=node.topology or None,
        configured_topology=node.topology or None,
        suspend_time_s=node.suspend_time,
    )
    return with_system_cores(record, node.core_spec_count, node.cpu_spec_list)


def with_system_cores(node: Node, count: int | None, cpu_list: str | None) -> Node:
    """Return the node with its specialized cores set from CoreSpecCount, or else from CpuSpecList."""
    if count:
        return node.with_(system_cores=specialized_core_mask(node, count))
    cpu_ids = bit_indexes(parse_tasks(cpu_list or "", node.cpus) or 0)
    return node.with_(system_cores=sum({1 << cpu // node.cpus_per_core for cpu in cpu_ids}))


def _parse_cpu_bind(text: str | None) -> int:
    """Convert a node's or partition's CpuBind= to a mask of binding flags. `off` gives 0."""
    return parse_cpu_bind(text) & ~int(CpuBind.OFF)


def _parse_node_state(text: str) -> tuple[NodeState, NodeFlag]:
    """Convert a node's State= in slurm.conf to its initial state and flags. The default is UNKNOWN."""
    match text.upper():
        case "DOWN":
            return NodeState.DOWN, NodeFlag.NONE
        case "DRAIN":
            return NodeState.UNKNOWN, NodeFlag.DRAIN
        case "FAIL":
            return NodeState.UNKNOWN, NodeFlag.FAIL
        case "FUTURE":
            return NodeState.FUTURE, NodeFlag.NONE
    return NodeState.UNKNOWN, NodeFlag.NONE


def _partition_from_config(partition: PartitionConfig, config: Config) -> Partition:
    """Build the cluster state's record of a partition that slurm.conf defines."""
    over_subscribe = partition.over_subscribe.partition(":")[0].upper()
    copied_fields: dict[str, Any] = {
        name: getattr(partition, name)
        for name in (
            "name", "min_nodes", "priority_tier", "priority_job_factor", "exclusive_user", "hidden", "root_only",
            "disable_root_jobs", "preempt_mode", "qos", "alternate", "max_jobs_per_user", "features_required",
            "dynamic_features", "exclusive_topo",
        )
    }  # fmt: skip
    return Partition(
        nodes="ALL" if partition.all_nodes else fold(partition.nodes),
        node_sets=tuple(name for name, node_set in config.node_sets.items() if partition.name in node_set.partitions),
        state=PartitionState[partition.state.upper()],
        is_default=partition.default,
        max_time_min=_none_to_unlimited(partition.max_time),
        default_time_min=partition.default_time,
        max_nodes=_none_to_unlimited(partition.max_nodes),
        default_memory_per_cpu_mib=partition.def_mem_per_cpu,
        default_memory_per_node_mib=partition.def_mem_per_node,
        max_memory_per_cpu_mib=partition.max_mem_per_cpu,
        max_memory_per_node_mib=partition.max_mem_per_node,
        max_cpus_per_node=_none_to_unlimited(partition.max_cpus_per_node),
        max_cpus_per_socket=_none_to_unlimited(partition.max_cpus_per_socket),
        over_subscribe=over_subscribe,
        max_share=partition.max_share & 0x7FFF,
        requires_reservation=partition.req_resv,
        least_loaded=partition.lln,
        cpu_bind=_parse_cpu_bind(partition.cpu_bind),
        grace_time_s=partition.grace_time,
        over_time_limit_min=partition.over_time_limit,
        allow_accounts=_join_commas(partition.allow_accounts),
        deny_accounts=_join_commas(partition.deny_accounts),
        allow_groups=_join_commas(partition.allow_groups),
        allow_qos=_join_commas(partition.allow_qos),
        deny_qos=_join_commas(partition.deny_qos),
        allow_alloc_nodes=_join_commas(partition.alloc_nodes),
        billing_weights=partition.tres_billing_weights,
        cpus_per_gpu=partition.def_cpu_per_gpu or 0,
        memory_per_gpu_mib=partition.def_mem_per_gpu or 0,
        suspend_time_s=partition.suspend_time,
        suspend_timeout_s=partition.suspend_timeout,
        resume_timeout_s=partition.resume_timeout,
        powers_down_on_idle=partition.power_down_on_idle,
        topology=partition.topology,
        **copied_fields,
    )


def _none_to_unlimited(value: int | None) -> int:
    return UNLIMITED if value is None else value


def _join_commas(names: tuple[str, ...] | None) -> str | None:
    """Join names with commas, or return None if there are none."""
    return ",".join(names) if names else None
