"""The configuration as the core takes it: settings, nodes and partitions in one `Configure` command."""

from __future__ import annotations

import os
from typing import Any

import msgspec

from flurm.bridge import users
from flurm.bridge.fingerprints import fingerprint_of, is_same
from flurm.bridge.nodes.programs import awaits_prologs
from flurm.config import ConfigFiles, changed_s, config_files, in_force
from flurm.config.accounting import accounting_of
from flurm.config.burst_buffer import terms_of
from flurm.config.cpu_binds import bits_of_binding
from flurm.config.mcs import mcs_of
from flurm.config.power import power_saving_of
from flurm.config.reconfigure import check_texts
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.config.scheduling import scheduling_of
from flurm.core.commands import Configure
from flurm.core.jobs.targets import parse_tasks
from flurm.core.places.demand import SELECTION
from flurm.core.places.offers import last_cores
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import NodeFlag, NodeState, PartitionState
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from protocol.constants import CpuBind
from protocol.hostlist import fold
from protocol.versions import Version

__all__ = ["Reading", "command", "command_while_running", "is_same", "node_of", "read_from"]


class Reading(msgspec.Struct, frozen=True):
    """A configuration as read from its files, what is served of them, and what tells it from another one."""

    config: Config
    fingerprint: str
    changed_s: int
    """When the newest of the files was written."""
    files: ConfigFiles | None = None


def read_from(config: Config) -> Reading:
    """What belongs to a configuration that has just been loaded. Raises OSError, ConfigError."""
    check_texts(config)
    fingerprint = command(config, now_s=0, keep_changes=True).fingerprint
    return Reading(config, fingerprint, changed_s(config), config_files(config))


def command(config: Config, *, now_s: int, keep_changes: bool) -> Configure:
    """The command that makes a cluster what the configuration says."""
    settings = _settings(config)
    nodes = tuple(node_of(each, index, now_s) for index, each in enumerate(config.nodes))
    if settings.power is not None:
        nodes = tuple(
            node.with_(flags=NodeFlag.CLOUD) if each.state.upper() == "CLOUD" else node
            for node, each in zip(nodes, config.nodes, strict=True)
        )
    partitions = tuple(_partition(each, config) for each in config.partitions)
    built = Configure(
        now_s=now_s,
        settings=settings,
        nodes=nodes,
        partitions=partitions,
        keep_changes=keep_changes,
        accounting=accounting_of(config),
        scheduling=scheduling_of(config),
    )
    return built.with_(fingerprint=str(fingerprint_of(built, config)))


def command_while_running(reading: Reading, running: Config, *, now_s: int, keep_changes: bool) -> Configure:
    """The same for a controller that goes by `running`: what takes a restart stays, since its processes do. The
    fingerprint is that of the files, and so is the cluster's name, another one of which the core refuses."""
    config = msgspec.structs.replace(in_force(running, reading.config), cluster_name=reading.config.cluster_name)
    return command(config, now_s=now_s, keep_changes=keep_changes).with_(fingerprint=reading.fingerprint)


def _settings(config: Config) -> Settings:
    return Settings(
        cluster_name=config.cluster_name,
        slurm_user_id=slurm_user_id(config),
        first_job_id=config.first_job_id,
        max_job_id=config.max_job_id,
        max_job_count=config.max_job_count,
        max_array_size=config.max_array_size,
        max_node_count=config.max_node_count,
        min_job_age_s=config.min_job_age,
        kill_wait_s=config.kill_wait,
        over_time_limit_min=UNLIMITED if config.over_time_limit is None else config.over_time_limit,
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
        prolog_slurmctld=config.prolog_slurmctld,
        epilog_slurmctld=config.epilog_slurmctld,
        awaits_prologs=awaits_prologs(config),
        prolog_repeats_from=int(Version.V24_11) if config.prolog else 0,
        prolog_limit_s=config.prolog_limit_s,
        epilog_limit_s=config.epilog_limit_s,
        mail_program=config.mail_prog or DEFAULT_MAIL_PROGRAM,
        resume_timeout_s=config.resume_timeout or _LONGEST_S,
        reboot_program=config.reboot_program if config.reboot_from_controller else None,
        user_triggers=config.allow_user_triggers,
        cpus_per_gpu=config.def_cpu_per_gpu,
        memory_per_gpu_mib=config.def_mem_per_gpu,
        selection=tuple(word for word in SELECTION if word in config.select_type_parameters.lower()),
        jobs_may_spare_cores=config.allow_spec_resources_usage,
        keeps_partitions=config.keep_part_info,
        keeps_partition_states=config.keep_part_state,
        power=power_saving_of(config),
        buffers=terms_of(config),
        mcs=mcs_of(config),
    )


_LONGEST_S = 0xFFFF
"""What ResumeTimeout=INFINITE comes to."""
DEFAULT_MAIL_PROGRAM = "/bin/mail"
"""/usr/bin/mail where this one is not; who runs it looks."""


def slurm_user_id(config: Config) -> int:
    """SlurmUser; where that is root, or nobody here, the user that runs this process and its node daemons."""
    return users.uid_of(config.slurm_user) or os.geteuid()


def node_of(node: NodeConfig, index: int, now_s: int) -> Node:
    """A node as the core has it before it registers."""
    state, flags = _node_state(node.state)
    reason = node.reason if flags or node.state.upper() in ("DOWN", "FUTURE", "CLOUD") else None
    new = Node(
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
        cpu_bind=_binding(node.cpu_bind),
        features=node.features,
        gres=node.gres,
        state=state,
        flags=flags,
        reason=reason,
        system_memory_mib=node.mem_spec_limit_mib,
    )
    return with_system_cores(new, node.core_spec_count, node.cpu_spec_list)


def with_system_cores(node: Node, count: int | None, cpu_list: str | None) -> Node:
    """With the cores that CoreSpecCount keeps from jobs, else CpuSpecList."""
    if count:
        return node.with_(system_cores=last_cores(node, count))
    listed = bits_of(parse_tasks(cpu_list or "", node.cpus) or 0)
    return node.with_(system_cores=sum({1 << cpu // node.cpus_per_core for cpu in listed}))


def _binding(text: str | None) -> int:
    return bits_of_binding(text) & ~int(CpuBind.OFF)


def _node_state(text: str) -> tuple[NodeState, NodeFlag]:
    """The state of a node before it registers (slurm.conf(5), State of a node); any other word counts as UNKNOWN."""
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


def _partition(partition: PartitionConfig, config: Config) -> Partition:
    word = partition.over_subscribe.partition(":")[0].upper()
    same: dict[str, Any] = {
        name: getattr(partition, name)
        for name in (
            "name", "min_nodes", "priority_tier", "priority_job_factor", "exclusive_user", "hidden", "root_only",
            "disable_root_jobs", "preempt_mode", "qos", "alternate", "max_jobs_per_user", "features_required",
            "dynamic_features",
        )
    }  # fmt: skip
    return Partition(
        nodes="ALL" if partition.all_nodes else fold(partition.nodes),
        node_sets=tuple(name for name, each in config.node_sets.items() if partition.name in each.partitions),
        state=PartitionState[partition.state.upper()],
        is_default=partition.default,
        max_time_min=_unlimited(partition.max_time),
        default_time_min=partition.default_time,
        max_nodes=_unlimited(partition.max_nodes),
        default_memory_per_cpu_mib=partition.def_mem_per_cpu,
        default_memory_per_node_mib=partition.def_mem_per_node,
        max_memory_per_cpu_mib=partition.max_mem_per_cpu,
        max_memory_per_node_mib=partition.max_mem_per_node,
        max_cpus_per_node=_unlimited(partition.max_cpus_per_node),
        max_cpus_per_socket=_unlimited(partition.max_cpus_per_socket),
        over_subscribe=word,
        max_share=partition.max_share & 0x7FFF,
        requires_reservation=partition.req_resv,
        least_loaded=partition.lln,
        cpu_bind=_binding(partition.cpu_bind),
        grace_time_s=partition.grace_time,
        over_time_limit_min=partition.over_time_limit,
        allow_accounts=_joined(partition.allow_accounts),
        deny_accounts=_joined(partition.deny_accounts),
        allow_groups=_joined(partition.allow_groups),
        allow_qos=_joined(partition.allow_qos),
        deny_qos=_joined(partition.deny_qos),
        allow_alloc_nodes=_joined(partition.alloc_nodes),
        billing_weights=partition.tres_billing_weights,
        cpus_per_gpu=partition.def_cpu_per_gpu or 0,
        memory_per_gpu_mib=partition.def_mem_per_gpu or 0,
        suspend_time_s=partition.suspend_time,
        suspend_timeout_s=partition.suspend_timeout,
        resume_timeout_s=partition.resume_timeout,
        powers_down_on_idle=partition.power_down_on_idle,
        **same,
    )


def _unlimited(value: int | None) -> int:
    return UNLIMITED if value is None else value


def _joined(names: tuple[str, ...] | None) -> str | None:
    return ",".join(names) if names else None
