"""Handlers for reports from node daemons: registration, and completion of scripts, steps and epilogs."""

from flurm.bridge.configure import node_from_config
from flurm.bridge.context import Context
from flurm.bridge.gpus.overdraft import find_overdrawing_neighbor
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.bridge.nodes import gres as node_gres
from flurm.bridge.nodes.run_options import gpu_usage_tres
from flurm.bridge.nodes.topology import with_reported_topology
from flurm.config import ConfigError
from flurm.config.cpu_bind import format_cpu_bind_flags
from flurm.config.dynamic_node import dynamic_node_defaults, without_empty_topology
from flurm.config.from_slurm import parse_node_line
from flurm.config.nodes import MAX_NODE_MEMORY_MIB
from flurm.core.commands import (
    BatchEnded,
    ClaimFutureNode,
    EpilogDone,
    KillJob,
    PrologDone,
    RegisterNode,
    StepEnded,
    UpdateNode,
)
from flurm.core.effects import Done, Rejected
from flurm.core.jobs.targets import Target
from flurm.core.nodes import dynamic
from flurm.core.nodes.registration import AUTOMATIC_DOWN_REASONS
from flurm.core.outcome import is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.nodes import CREATED, UNKNOWN_DEFINITION, Node, NodeFacts
from flurm.core.records.registry import STANDARD_TRES
from flurm.core.records.step_usage import NO_USAGE, StepUsage
from flurm.core.records.steps import INTERACTIVE, NO_STEPS, step_id_matches
from flurm.core.steps import completion_tree, last_step
from flurm.slurm import step_ids, step_usage
from flurm.slurm.launch.return_codes import PROLOG_ERROR
from protocol import messages as wire
from protocol.constants import EXTERN_STEP, NO_VAL, DynamicNode, RegistrationFlag
from protocol.errno import Errno
from protocol.flurm_extensions import BatchCompletionInfo, is_from_other_run, is_run_marker, report_delay_s
from protocol.registration_flags import (
    CODE_FLAG,
    CONFINEMENT_FLAGS,
    COPIES_FLAG,
    FLURMD_FLAG,
    GPU_IMAGES_FLAG,
    IMAGES_FLAG,
    INPUT_PLACES_FLAG,
    NO_CONTACT_FLAG,
    PARTITIONS_KEY,
    SUPERVISION_FLAG,
    TLS_FLAG,
)

_MAX_STATUS, _FAILED = 0xFFFF, 1 << 8
"""A value that is not a valid wait status is treated as a failure."""

_BOOT_JITTER_S = 5
"""The boot time is computed from the uptime, so it may vary by this much between registrations."""

_NODE_FAULTS = frozenset(
    {
        Errno.ESLURMD_PROLOG_FAILED,
        Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR,
        Errno.ESLURMD_CREATE_BATCH_DIR_ERROR,
        Errno.ESLURMD_MODIFY_BATCH_DIR_ERROR,
        Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR,
        Errno.ESLURMD_MODIFY_BATCH_SCRIPT_ERROR,
        Errno.ESLURMD_FORK_FAILED,
        Errno.SLURM_PLUGIN_NAME_INVALID,
        Errno.ESLURMD_EXECVE_FAILED,
        Errno.ESLURMD_CREDENTIAL_REVOKED,
        Errno.ESLURMD_INVALID_JOB_CREDENTIAL,
    }
)
"""Errors caused by the node, for which the job is requeued. Any other error is a failure of the job."""


_PROLOG_FAULTS = (Errno.ESLURMD_PROLOG_FAILED, Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR)
"""Registration statuses that refer to the last job. slurmd registers again after a failed prolog."""

PROLOG_TIMEOUT_S = 1800
"""The time that a Prolog under slurmd gets beyond BatchStartTimeout. slurmctld polls nodes for their jobs at about this
interval.
"""

_CREDENTIAL_ERRORS = frozenset({Errno.ESLURMD_CREDENTIAL_REVOKED, Errno.ESLURMD_INVALID_JOB_CREDENTIAL})
_FLURMD_DRAIN_REASONS: dict[int, str | None] = {
    Errno.ESLURMD_FORK_FAILED: "Cannot launch jobs: out of processes, or SlurmdSpoolDir is full or damaged",
    # A SPANK hook rejected the user's input. slurmd also uses this number for faults of the node, such as its cgroups.
    Errno.ESLURMD_EXECVE_FAILED: None,
}
"""Errors that are more specific from flurmd than from slurmd. None marks a fault of the job, which drains no node."""


def register(record: wire.NodeRegistration, context: Context) -> Action:
    """Handle MESSAGE_NODE_REGISTRATION_STATUS."""
    if record.dynamic_type == DynamicNode.NORM and not _has_valid_hardware(record):
        return Rejected(Refusal.INVALID_ARGUMENT)
    name = record.node_name or record.hostname or ""
    cluster, host = context.cluster, record.hostname or name
    if record.dynamic_type == DynamicNode.FUTURE and name not in cluster.nodes:
        facts, address = _parse_registration(name, record, context), context.peer[0] or host
        return to_job_manager(ClaimFutureNode(host, address, facts, record.dynamic_feature, now_s=context.now_s))
    jobs = tuple(sorted({step.job_id for step in record.step_id if _proves_job_present(step, name, context)}))
    if _runs_jobs_as_deleted_node(name, jobs, record, cluster):
        return Rejected(Refusal.DUPLICATE_JOB_ID)  # flurmd then terminates its steps.
    lost_contact = bool(record.flags & FLURMD_FLAG and record.flags & NO_CONTACT_FLAG)
    new_node, reason = _dynamic_node(name, record, context), _explicit_reason(cluster.nodes.get(name)) or PROLOG_ERROR
    command = RegisterNode(
        now_s=context.now_s,
        name=name,
        facts=_apply_config_overrides(
            _parse_registration(name, record, context), new_node or context.cluster.nodes.get(name), context
        ),
        jobs=jobs,
        steps=_reported_steps(record),
        since_s=_lost_job_cutoff_s(name, record, context),
        startup=bool(record.flags & RegistrationFlag.RESP),
        no_controller_contact=lost_contact,
        sender=context.peer[0] if lost_contact else "",
        load=(record.cpu_load, record.free_mem, record.energy.current_watts, record.energy.ave_watts),
        dynamic_node=new_node,
        reached_at=_registered_address(name, record, context),
        labels=_startup_labels(record),
        drain_reason=reason if record.status in _PROLOG_FAULTS else None,
        min_memory_percent=_min_memory_percent(name, context),
        reported_gres=node_gres.parse_registered_devices(
            record.gres_info,
            context.version,
            known=cluster.nodes[name].devices if name in cluster.nodes else (),
            has_parts=cluster.settings.has_lab_defaults,
        ),
    )
    return to_job_manager(with_reported_topology(command, record.dynamic_conf, cluster))


def _runs_jobs_as_deleted_node(
    name: str, jobs: tuple[int, ...], record: wire.NodeRegistration, cluster: Cluster
) -> bool:
    """Return whether a flurmd that is no longer a node, and does not ask to rejoin, has jobs of this cluster.

    They were requeued or ended before the node was deleted, and no RPC can reach them. IDs that this cluster has not
    issued point to a controller with the wrong state directory instead, which must end nothing.
    """
    if name in cluster.nodes or record.dynamic_type != DynamicNode.NONE or not record.flags & FLURMD_FLAG:
        return False
    return any(job_id in cluster.jobs or job_id < cluster.next_job_id for job_id in jobs)


def _min_memory_percent(name: str, context: Context) -> float:
    """Return the percentage of its configured memory that a node must report."""
    node = context.cluster.nodes.get(name)
    is_cloud = node is not None and NodeFlag.CLOUD in node.flags
    return context.config.min_memory_percent(is_cloud=is_cloud, is_lab=context.cluster.settings.has_lab_defaults)


def _explicit_reason(node: Node | None) -> str | None:
    """Return the reason for which a node was deliberately drained or set down, or None.

    A Prolog may set one before it fails, which is more informative than "Prolog error".
    """
    return (
        node.reason
        if node is not None and node.is_out_of_service and node.reason not in AUTOMATIC_DOWN_REASONS
        else None
    )


def _lost_job_cutoff_s(name: str, record: wire.NodeRegistration, context: Context) -> int:
    """Return the time before which a started job counts as lost if the registration does not list it."""
    since_s = min(record.timestamp or context.now_s, context.now_s) - context.config.batch_start_timeout
    node = context.cluster.nodes.get(name)
    # An unlisted job that was restored from a backup has most likely ended.
    if record.flags & FLURMD_FLAG or not context.config.prolog or node is None or node.is_restored:
        return since_s
    # slurmd does not list jobs whose Prolog is still running. But if it started after the job, it has lost that launch.
    return min(since_s, max(since_s - PROLOG_TIMEOUT_S, record.slurmd_start_time))


def _startup_labels(record: wire.NodeRegistration) -> dict[str, str]:
    """Return the node's Extra, InstanceId and InstanceType if the daemon has just started.

    Later registrations must not overwrite an administrator's changes.
    """
    labels = {"extra": record.extra, "instance_id": record.instance_id, "instance_type": record.instance_type}
    return {field: text for field, text in labels.items() if text and record.flags & RegistrationFlag.RESP}


def _has_valid_hardware(record: wire.NodeRegistration) -> bool:
    """Return whether the reported hardware is plausible. The scheduler relies on it for a dynamic node."""
    return (
        all((record.cpus, record.sockets, record.cores, record.threads)) and record.real_memory <= MAX_NODE_MEMORY_MIB
    )


def _proves_job_present(step: wire.StepId, node: str, context: Context) -> bool:
    """Return whether a step listed in a node's registration shows that the node still has its job.

    On the batch host, the extern step alone does not show that the script is still there.
    """
    job = context.cluster.jobs.get(step.job_id)
    return step.step_id != EXTERN_STEP or job is None or (job.launch, job.batch_host) != ("sent", node)


def _registered_address(name: str, record: wire.NodeRegistration, context: Context) -> tuple[str, str] | None:
    """Return the sender's (address, host name) if they should replace the node's, otherwise None.

    This applies to a dynamic node that has moved, and to a CLOUD node if cloud_reg_addrs is set or the node has neither
    a configured address nor DNS.
    """
    node, config = context.cluster.nodes.get(name), context.config
    if node is not None and _has_moved(node, record, context.peer[0]):
        return context.peer[0], record.hostname or name
    if context.cluster.settings.power is None or node is None or not node.flags & NodeFlag.CLOUD:
        return None
    is_unknown = (node.has_reported_address or node.address == name) and not config.cloud_dns
    if not context.peer[0] or not (config.cloud_reg_addrs or is_unknown):
        return None
    return context.peer[0], record.hostname or name


def _has_moved(node: Node, record: wire.NodeRegistration, sender: str) -> bool:
    """Return whether an unresponsive dynamic node's flurmd now connects from another address."""
    if node.facts is None or not (node.flags & NodeFlag.DYNAMIC_NORM and node.flags & NodeFlag.NO_RESPOND):
        return False
    is_same_daemon = (record.slurmd_start_time, record.hostname) == (node.facts.daemon_start_s, node.hostname)
    return is_same_daemon and node.facts.is_flurm and sender not in ("", node.address)


def _reported_steps(record: wire.NodeRegistration) -> tuple[tuple[int, int], ...]:
    """Return the (job ID, step ID) of each srun step that the node reports."""
    srun_steps = (step for step in record.step_id if step.step_id <= INTERACTIVE)
    return tuple(sorted({(step.job_id, step_ids.from_wire(step)) for step in srun_steps}))


def _dynamic_node(name: str, record: wire.NodeRegistration, context: Context) -> Node | None:
    """Build the node that a `slurmd -Z` registration defines, or return None for other registrations.

    The node has the settings of the daemon's definition, the registered hardware and the sender's address. A node
    created with scontrol keeps the settings that the definition omits.
    """
    if record.dynamic_type != DynamicNode.NORM:
        return None
    line = record.dynamic_conf or f"NodeName={name}"
    existing = context.cluster.nodes.get(name)
    created = _created_node_settings(existing)
    site_defaults = {} if created else dynamic_node_defaults(context.config.node_defaults)
    defaults = {**created, "real_memory_mib": record.real_memory}
    if record.flags & FLURMD_FLAG and context.config.slurm_conf is None:  # In Slurm, only a definition sets TmpDisk.
        defaults["tmp_disk_mib"] = record.tmp_disk
    try:
        configs = parse_node_line(without_empty_topology(line), context.config.slurmd_port, site_defaults, **defaults)
    except ConfigError, ValueError:
        # Ignore an invalid definition and use only the hardware.
        configs = parse_node_line("NodeName=unnamed", context.config.slurmd_port, site_defaults, **defaults)
    node = node_from_config(configs[0], 0, context.now_s)
    # An imported node already reflects its definition and any changes by administrators.
    if existing is not None and existing.declared in (UNKNOWN_DEFINITION, f"{CREATED} {UNKNOWN_DEFINITION}"):
        node = node.with_(**{field: getattr(existing, field) for field in dynamic.DECLARED_FIELDS})
    return node.with_(
        name=name,
        declared=f"{CREATED} {line}" if created else line,
        partitions=_requested_partitions(record),
        state=node.state if node.state is NodeState.DOWN else NodeState.UNKNOWN,
        flags=node.flags | NodeFlag.DYNAMIC_NORM,
        hostname=record.hostname or name,
        address=context.peer[0] or record.hostname or name,
        cpus=record.cpus,
        boards=record.boards,
        sockets=record.sockets,
        cores_per_socket=record.cores,
        threads_per_core=record.threads,
    )


def _created_node_settings(node: Node | None) -> dict[str, object]:
    """Return the `NodeConfig` values of a node created with scontrol, which its daemon cannot know.

    The result is empty for any other node.
    """
    if node is None or not (node.declared or "").startswith(CREATED):
        return {}
    specialized = {"core_spec_count": node.system_cores.bit_count(), "mem_spec_limit_mib": node.system_memory_mib}
    binding = {"cpu_bind": format_cpu_bind_flags(node.cpu_bind) or None}
    plain = {"features": node.features, "weight": node.weight, "gres": node.gres, "suspend_time": node.suspend_time_s}
    return {**plain, **specialized, **binding}


def _requested_partitions(record: wire.NodeRegistration) -> tuple[str, ...]:
    """Return the partitions that a dynamic flurmd node asks to join.

    They are sent in `dynamic_feature`, which slurmctld reads only for other kinds of nodes.
    """
    key, _, names = (record.dynamic_feature or "").partition("=")
    return tuple(name for name in names.split(",") if name) if key == PARTITIONS_KEY else ()


def _apply_config_overrides(facts: NodeFacts, node: Node | None, context: Context) -> NodeFacts:
    """With config_overrides, raise the reported CPUs, memory and disk to the configured values.

    slurmd still reports the real memory and disk. Any daemon reports the real CPUs until it has read the setting.
    """
    if node is None or not context.config.config_overrides:
        return facts
    return facts.with_(
        cpus=max(facts.cpus, node.cpus),
        real_memory_mib=max(facts.real_memory_mib, node.real_memory_mib),
        tmp_disk_mib=max(facts.tmp_disk_mib, node.tmp_disk_mib),
    )


def _changeable_features(text: str | None, cluster: Cluster) -> tuple[str, ...]:
    """Return those of a node's reported features that the controller's helpers.conf lists."""
    helpers = cluster.settings.feature_helpers
    return tuple(sorted(helpers.features.intersection(text.split(",")))) if helpers and text else ()


def _parse_registration(name: str, record: wire.NodeRegistration, context: Context) -> NodeFacts:
    """Extract the hardware, versions and start times that node `name` reports in its registration.

    The stored boot time is kept if the reported one differs by only a few seconds, except after a requested reboot.
    """
    boot_s = context.now_s - record.up_time
    existing = context.cluster.nodes.get(name)
    is_rebooting = existing and (existing.job_boot or (existing.reboot and 0 < existing.reboot.issued_s < boot_s))
    if existing and existing.facts and not is_rebooting and abs(existing.facts.boot_s - boot_s) <= _BOOT_JITTER_S:
        boot_s = existing.facts.boot_s
    return NodeFacts(
        version=record.version or "",
        confines=tuple(resource for resource, flag in CONFINEMENT_FLAGS.items() if record.flags & flag),
        protocol_version=context.version,
        arch=record.arch,
        os=record.os,
        cpus=record.cpus,
        boards=record.boards,
        sockets=record.sockets,
        cores_per_socket=record.cores,
        threads_per_core=record.threads,
        real_memory_mib=record.real_memory,
        tmp_disk_mib=record.tmp_disk,
        boot_s=boot_s,
        helper_features=_changeable_features(record.features_avail, context.cluster),
        active_helper_features=_changeable_features(record.features_active, context.cluster),
        is_flurm=bool(record.flags & FLURMD_FLAG),
        restores_copies=bool(record.flags & COPIES_FLAG) and context.cluster.settings.has_lab_defaults,
        places_inputs=bool(record.flags & INPUT_PLACES_FLAG),
        supervises_runs=bool(record.flags & SUPERVISION_FLAG),
        unpacks_code=bool(record.flags & CODE_FLAG),
        runs_images=bool(record.flags & IMAGES_FLAG),
        runs_gpu_images=bool(record.flags & GPU_IMAGES_FLAG),
        serves_tls=bool(record.flags & TLS_FLAG),
        daemon_start_s=record.slurmd_start_time,
    )


def batch_complete(record: wire.BatchComplete, context: Context) -> Action:
    """Handle REQUEST_COMPLETE_BATCH_SCRIPT."""
    if record.slurm_rc == Errno.ESLURM_DUPLICATE_JOB_ID:
        return Rejected(Refusal.ALREADY_DONE)
    script_end = (
        BatchCompletionInfo.from_wire(record.user_id)
        if supports_fast_completion(context.cluster, record.node_name or "")
        else BatchCompletionInfo()
    )
    command = BatchEnded(
        now_s=context.now_s,
        job_id=record.job_id or record.step_id.job_id,
        node=record.node_name or "",
        exit_status=_wait_status(record),
        slurm_rc=record.slurm_rc if record.slurm_rc in _NODE_FAULTS else 0,
        drain_reason=_drain_reason(record.slurm_rc, context.cluster.nodes.get(record.node_name or "")),
        used=_reported_usage(record.jobacct, context.cluster),
        is_cleaned_up=script_end.is_cleaned_up,
        run=script_end.restart_count,
    )
    if command.exit_status and _is_unknown_fenced_run(command, context.cluster):
        # The refusal of its lease killed that run, so requeue and hold the job instead of failing it.
        return to_job_manager(command.with_(slurm_rc=int(Errno.ESLURMD_CREDENTIAL_REVOKED), is_cleaned_up=False))
    if script_end.cause:
        command = command.with_(cause=RunCause(script_end.cause))
    if script_end.restart_count is not None and (delay_s := report_delay_s(record.jobacct)):
        command = command.with_(ended_s=_ended_s(delay_s, context))
    job = context.cluster.jobs.get(command.job_id)
    if job is not None and command.exit_status:
        command = command.with_(overdrawn_by=find_overdrawing_neighbor(job, context.gpu_samples, context.now_s))
    if _should_probe_nodes(command, context):
        command = command.with_(probe_nodes=True)
    return to_job_manager(command)


def _ended_s(delay_s: int, context: Context) -> int:
    """Return when work ended whose report was delayed this long."""
    return max(1, context.now_s - delay_s)


def _is_unknown_fenced_run(command: BatchEnded, cluster: Cluster) -> bool:
    """Return whether a fenced job's run started after the backup from which the cluster was restored."""
    job = cluster.jobs.get(command.job_id) if command.job_id in cluster.leases else None
    return job is not None and (command.run or 0) > job.restarts


def _should_probe_nodes(command: BatchEnded, context: Context) -> bool:
    """Return whether the death of another node may have made a run fail, and the site or --retries ask for a probe."""
    job = context.cluster.jobs.get(command.job_id)
    if job is None or not (len(job.node_names) > 1 or job.het_components):
        return False
    has_retries = bool(job.spec.fault_tolerance.retries)
    if not (command.exit_status or command.cause):
        return has_retries and last_step.may_have_failed_elsewhere(context.cluster, job)
    return has_retries or context.config.probe_nodes_on_failure


def _reported_usage(jobacct: wire.JobAccounting, cluster: Cluster) -> StepUsage:
    """Convert a node's jobacct record, keeping the standard TRES and any GPU usage."""
    return step_usage.from_wire(jobacct, gpu_usage_tres(cluster) if len(jobacct.tres_ids) > len(STANDARD_TRES) else ())


def supports_fast_completion(cluster: Cluster, name: str) -> bool:
    """Return whether a node may report a job's cleanup together with the end of its script."""
    node = cluster.nodes.get(name)
    return node is not None and node.facts is not None and node.facts.is_flurm


def _drain_reason(slurm_rc: int, node: Node | None) -> str | None:
    """Return the reason to drain a node after a launch error that would also hit the next job, or None."""
    if slurm_rc not in _NODE_FAULTS - _CREDENTIAL_ERRORS:
        return None
    if node is not None and node.facts is not None and node.facts.is_flurm and slurm_rc in _FLURMD_DRAIN_REASONS:
        return _FLURMD_DRAIN_REASONS[slurm_rc]
    return PROLOG_ERROR if slurm_rc == Errno.ESLURMD_PROLOG_FAILED else "batch job complete failure"


def _wait_status(record: wire.BatchComplete) -> int:
    """Return the script's wait(2) status, or that of exit code 1 if the daemon reports only an error."""
    status = record.job_rc & 0xFFFF
    return status or (256 if record.slurm_rc else 0)


def allocation_complete(record: wire.AllocationComplete, context: Context) -> Action:
    """Handle REQUEST_COMPLETE_JOB_ALLOCATION: salloc or srun releases its allocation or stops waiting."""
    job = context.cluster.jobs.get(record.job_id or record.step_id.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not context.may_modify(job):
        return Rejected(Refusal.USER_ID_MISSING)
    if job.script.digest is not None:
        return Rejected(Refusal.NOT_SUPPORTED)
    if job.batch_host is None or record.job_rc == NO_VAL:  # The client gave up, so there is no exit status.
        return to_job_manager(KillJob(now_s=context.now_s, user_id=context.uid, target=Target(job.id)))
    command = BatchEnded(now_s=context.now_s, job_id=job.id, node=job.batch_host, exit_status=record.job_rc & 0xFFFF)
    return to_job_manager(command)


def epilog_complete(record: wire.EpilogComplete, context: Context) -> Action:
    """Handle MESSAGE_EPILOG_COMPLETE. The daemon does not wait for the result."""
    command = EpilogDone(
        now_s=context.now_s,
        job_id=record.job_id or record.step_id.job_id,
        node=record.node_name or "",
        return_code=record.return_code,
    )
    return to_job_manager(command)


def prolog_complete(record: wire.PrologComplete, context: Context) -> Action:
    """Handle REQUEST_COMPLETE_PROLOG: stop waiting for the node, or drain it if its prolog failed."""
    name, job = record.node_name or "", context.cluster.jobs.get(record.job_id or record.step_id.job_id)
    if name not in context.cluster.nodes:
        return Done()
    if not record.prolog_rc:
        return to_job_manager(PrologDone(job.id, name, now_s=context.now_s)) if job and job.prolog_nodes else Done()
    reason = None if _explicit_reason(context.cluster.nodes[name]) else PROLOG_ERROR
    return to_job_manager(
        UpdateNode(now_s=context.now_s, user_id=context.uid, names=name, state="drain", reason=reason)
    )


def step_complete(record: wire.StepComplete, context: Context) -> Action:
    """Handle REQUEST_STEP_COMPLETE: a step's tasks have ended on a range of its nodes.

    srun sends this itself if the launch failed. The batch step has its own RPC.
    """
    wire_id = record.step_id
    job = context.cluster.jobs.get(wire_id.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not context.may_modify(job):
        return Rejected(Refusal.USER_ID_MISSING)
    running, step_id = context.cluster.steps.get(job.id, NO_STEPS).running, step_ids.from_wire(wire_id)
    if not job.is_completing and is_from_other_run(record.jobacct.has_user_cpu_sec, job.restarts):
        return Done()  # Step IDs restart with each run.
    matches = {step.id for step in (*running, *job.ending_steps) if step_id_matches(step_id, step.id)}
    # Node ranges are per component, so this would be ambiguous.
    if len(matches) > 1 or not (matches or job.is_completing):
        return Done()
    is_trusted = is_super_user(context.cluster, context.uid)
    is_from_flurmd = is_run_marker(record.jobacct.has_user_cpu_sec)
    ended = StepEnded(
        now_s=context.now_s, job_id=wire_id.job_id, step_id=min(matches, default=step_id), first=record.range_first,
        last=record.range_last, exit_status=record.step_rc if record.step_rc <= _MAX_STATUS else _FAILED,
        used=_reported_usage(record.jobacct, context.cluster) if is_trusted else NO_USAGE,
        ended_s=_ended_s(report_delay_s(record.jobacct) if is_trusted and is_from_flurmd else 0, context),
    )  # fmt: skip
    # flurmd reports only its own node.
    if ended.used != NO_USAGE and not is_from_flurmd:
        rank = completion_tree.find_echoing_rank(context.cluster, job.id, ended.step_id, ended.first, ended.last)
        ended = ended if rank is None else ended.with_(first=rank, last=rank)
    return to_job_manager(ended)
