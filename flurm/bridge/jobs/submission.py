"""Job submission: conversion of a job description to a `JobSpec`, a `Script` and a command.

The command carries the script and environment if they are not stored yet, so they are replicated and made durable with
it. This module checks the description itself: the owner, and the presence and size of the script. The core checks
partitions, job sizes and limits.
"""

from collections.abc import Callable

from msgspec.structs import replace

from flurm.bridge import slurm_versions, unsupported
from flurm.bridge.burst_buffer import directives
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.bridge.jobs import node_constraints, privileged_fields, tres_per_task
from flurm.bridge.jobs.acctg_freq import is_sampling_too_rare
from flurm.bridge.jobs.code_snapshots import with_code_snapshot
from flurm.bridge.jobs.fair_sharing import without_unknown_names
from flurm.bridge.jobs.fault_tolerance import with_default_fence, with_fault_tolerance
from flurm.bridge.jobs.fields import Changes, script_from_desc, split_fields
from flurm.bridge.jobs.inputs import with_source_dependencies
from flurm.bridge.jobs.job_desc import has_ordinary_texts, parse_dependencies, parse_job_desc
from flurm.bridge.jobs.mcs import with_group_label
from flurm.bridge.jobs.one_node import with_one_node
from flurm.bridge.jobs.owner import authorize_owner
from flurm.bridge.jobs.partition_access import client_host_for_display, filter_allowed_partitions
from flurm.bridge.jobs.partition_limits import refuse_if_too_long
from flurm.bridge.jobs.request_shapes import translate_once
from flurm.bridge.nodes.identities import login_from_token
from flurm.bridge.reservations import check_reservation_groups
from flurm.config.site_settings import MAX_SCRIPT_BYTES
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import task_licenses
from flurm.core.jobs.budget import RequestBudget
from flurm.core.jobs.expedite import EXPEDITED_REQUEUE
from flurm.core.jobs.targets import ArrayRequest, parse_array
from flurm.core.policy import quotas
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE
from flurm.core.records.jobs import JobSpec, Script
from protocol.constants import NO_VAL, NO_VAL64, JobFlag
from protocol.hostlist import expand
from protocol.messages import JobDescription, JobDescriptionList
from protocol.work_directories import with_note

__all__ = [
    "MAX_SCRIPT_BYTES",
    "build_batch_submit",
    "build_het_submit",
    "build_scriptless_submit",
    "parse_array_request",
    "parse_submission",
    "submit",
    "submit_het_job",
]

MAX_HET_COMPONENTS = 128
_CommandBuilder = Callable[[JobDescription, Context], SubmitJob | Rejected]
_KILL, _KEEP = int(JobFlag.KILL_INV_DEP), int(JobFlag.NO_KILL_INV_DEP)
_STEPMGR = int(JobFlag.STEPMGR_ENABLED)


def submit(record: JobDescription, context: Context) -> Action:
    """Handle REQUEST_SUBMIT_BATCH_JOB."""
    command = build_batch_submit(record, context)
    return command if isinstance(command, Rejected) else to_job_manager(with_default_fence(command, context))


def build_batch_submit(record: JobDescription, context: Context) -> SubmitJob | Rejected:
    """Build the command that submits a batch job, or return a rejection."""
    request = parse_submission(record, context)
    if isinstance(request, Rejected):
        return request
    if not record.script:
        is_external = record.bitflags & JobFlag.EXTERNAL_JOB
        return unsupported.reject_option("--external") if is_external else Rejected(Refusal.JOB_SCRIPT_MISSING)
    array = parse_array_request(record, context)
    if isinstance(array, Rejected):
        return array
    dependencies = parse_dependencies(record)
    if isinstance(dependencies, Rejected):
        return dependencies
    if not record.environment:
        return Rejected(Refusal.ENVIRONMENT_MISSING)
    has_buffers = context.cluster.settings.buffers is not None
    text = _encode(directives.insert_directives(record.script, record.burst_buffer) if has_buffers else record.script)
    if len(text) >= MAX_SCRIPT_BYTES or len(text) > context.config.max_script_size:
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    environment = _encode("\0".join([item for item in record.environment if item is not None]))
    (script_digest, environment_digest), new_blobs = context.prepare_blobs([text, environment])
    spec, script = request
    command = SubmitJob(
        now_s=context.now_s,
        spec=spec,
        script=script.with_(digest=script_digest, size=len(text), environment_digest=environment_digest),
        array=array,
        dependencies=dependencies or (),
        hold=record.priority == 0,
        blobs=new_blobs,
        grants_priority=privileged_fields.grants_priority(record, context),
        strict=slurm_versions.rejects_unsatisfiable_jobs(context.version),
        allow_oversized=slurm_versions.queues_oversized_jobs(context.version),
    )
    waiting = with_source_dependencies(context.cluster, command) if spec.inputs else command
    if isinstance(waiting, Rejected):
        return waiting
    return refuse_if_too_long(context.cluster, waiting) or with_one_node(context.cluster, waiting)


def parse_array_request(record: JobDescription, context: Context) -> ArrayRequest | Rejected | None:
    """Return the requested array tasks, a rejection if they are invalid, or None for a non-array job."""
    if not record.array_inx:
        return None
    array = parse_array(record.array_inx, max_size := context.cluster.settings.max_array_size)
    if array is None and context.config.slurm_conf is None:  # Slurm gives no reason.
        text = f"a job array takes indexes below {max_size} (max_array_size), as in 1-100 or 1,3,5%2"
        return Rejected(Refusal.INVALID_ARRAY, text)
    if array is not None and 0 < (max_tasks := context.config.max_array_tasks) < array.tasks.bit_count():
        return Rejected(Refusal.INVALID_ARRAY, f"a job array can have at most {max_tasks} tasks")
    return array or Rejected(Refusal.INVALID_ARRAY)


def submit_het_job(record: JobDescriptionList, context: Context) -> Action:
    """Handle REQUEST_SUBMIT_BATCH_HET_JOB."""
    return build_het_submit(record, context, build_batch_submit, build_scriptless_submit)


def build_het_submit(
    record: JobDescriptionList, context: Context, leader: _CommandBuilder, follower: _CommandBuilder
) -> Action:
    """Build one command for all components of a heterogeneous job, or return a rejection.

    `leader` converts the first description and `follower` converts the others.
    """
    if not 0 < len(record.job_req_list) <= MAX_HET_COMPONENTS:
        return Rejected(Refusal.NOT_SUPPORTED)
    components: list[SubmitJob] = []
    budget = RequestBudget(context.cluster)
    for desc in record.job_req_list:
        command = (
            Rejected(Refusal.INVALID_ARRAY) if desc.array_inx else (follower if components else leader)(desc, context)
        )
        if isinstance(command, Rejected):
            return command
        if (refusal := budget.charge(command.spec, command.dependencies)) is not None:
            return refusal
        if command.spec.code is not None:
            return Rejected(Refusal.NOT_SUPPORTED, "a heterogeneous job cannot have a code snapshot or inputs")
        if components and command.spec.user_id != components[0].spec.user_id:
            return Rejected(Refusal.USER_ID_MISSING)
        if components:  # The first component has the script, and its options govern the whole job.
            requeue = command.spec.requeue or bool(components[0].spec.fault_tolerance.retries)
            command = command.with_(spec=command.spec.with_(fault_tolerance=NO_FAULT_TOLERANCE, requeue=requeue))
            if command.spec.image_options is None:
                command = command.with_(spec=command.spec.with_(image_options=components[0].spec.image_options))
            if quotas.is_preemptible(context.cluster, components[0].spec):
                command = command.with_(spec=command.spec.with_(qos=quotas.PREEMPTIBLE_QOS))
        elif command.spec.fault_tolerance.fence:
            return Rejected(Refusal.NOT_SUPPORTED, "a heterogeneous job cannot be fenced; use #FLURM --no-fence")
        if components and command.spec.buffer_bytes is not None:
            if desc.burst_buffer not in (None, record.job_req_list[0].burst_buffer):
                return Rejected(
                    Refusal.INVALID_BURST_BUFFER_REQUEST,
                    "only the first component of a heterogeneous job can have a burst buffer",
                )
            command = command.with_(spec=command.spec.with_(burst_buffer=None, buffer_pool=None, buffer_bytes=None))
        components.append(
            command.with_(spec=command.spec.with_(requeue=components[0].spec.requeue, mail_type=0, notify=None))
            if components
            else command
        )
    return to_job_manager(components[0].with_(other_components=tuple(components[1:])))


def build_scriptless_submit(record: JobDescription, context: Context) -> SubmitJob | Rejected:
    """Build the command that submits a job without a batch script, or return a rejection."""
    request, dependencies = parse_submission(record, context), parse_dependencies(record)
    if isinstance(request, Rejected):
        return request
    if isinstance(dependencies, Rejected):
        return dependencies
    spec, script = request
    command = SubmitJob(
        _with_cpus_for_tasks_per_node(spec) if slurm_versions.fills_nodes_with_tasks(context.version) else spec,
        script,
        now_s=context.now_s,
        dependencies=dependencies or (),
        hold=record.priority == 0,
        grants_priority=privileged_fields.grants_priority(record, context),
        strict=slurm_versions.rejects_unsatisfiable_jobs(context.version),
        allow_oversized=slurm_versions.queues_oversized_jobs(context.version),
    )
    return refuse_if_too_long(context.cluster, command) or with_one_node(context.cluster, command)


def parse_submission(record: JobDescription, context: Context) -> tuple[JobSpec, Script] | Rejected:
    """Convert a job description to (spec, script record without contents), or return a rejection.

    Will-run tests use this too.
    """
    if record.spank_job_env:  # The note differs from job to job, and `work_directories` reads it from the original.
        record = replace(record, spank_job_env=with_note(record.spank_job_env, None))
    is_ordinary = has_ordinary_texts(record, context)
    spec = translate_once(record, context, _build_spec) if is_ordinary else _build_spec(record, context)
    if isinstance(spec, Rejected):
        return spec
    resolved = with_fault_tolerance(without_unknown_names(context.cluster, spec), record, context)
    if isinstance(resolved, Rejected):
        return resolved
    labelled = with_group_label(context.cluster.settings.mcs, resolved)
    if isinstance(labelled, Rejected):
        return labelled
    script = script_from_desc(record)
    may_have_directory = record.spank_job_env or labelled.inputs
    request = with_code_snapshot(labelled, script, record, context) if may_have_directory else (labelled, script)
    return RequestBudget(context.cluster).charge(spec) or request


def _build_spec(record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Validate a job description and convert it to a spec. `request_shapes` lists what the result may depend on."""
    owner = authorize_owner(record, context)
    if isinstance(owner, Rejected):
        return owner
    fields = _submission_fields(record, owner.uid, context)
    if isinstance(fields, Rejected):
        return fields
    spec_fields, _ = split_fields(fields)
    spec = JobSpec(
        user_id=owner.uid,
        group_id=owner.gid,
        group_proven=True,
        user_name=context.user_name(owner.uid),
        login=login_from_token(context.client_identity_for(owner.uid)),
        submit_host=client_host_for_display(context) or record.alloc_node,
        submit_sid=0 if record.alloc_sid == NO_VAL else record.alloc_sid,
        spank_environment=tuple(item for item in record.spank_job_env if item is not None),
        bit_flags=_bit_flags(record, context),
        kill_invalid_dependency=_kill_invalid_dependency(record.bitflags),
        response_host=record.resp_host,
        response_port=record.alloc_resp_port,
        protocol_version=context.version,
    ).with_(**spec_fields)
    if spec.tres_per_task:
        spec = task_licenses.with_totals(spec)
        if refusal := tres_per_task.check_license_totals(context.cluster, spec):
            return refusal
    if spec.acctg_freq and is_sampling_too_rare(spec, context):
        return Rejected(Refusal.INVALID_ACCT_FREQ)
    return spec


def _submission_fields(record: JobDescription, uid: int, context: Context) -> Changes | Rejected:
    """Validate the options of a submission for the owner `uid`, and return them with derived fields added."""
    fields = privileged_fields.check_submission(record, context) or parse_job_desc(record, context)
    if isinstance(fields, Rejected):
        return fields
    if record.partition == "" and slurm_versions.rejects_empty_partition(context.version):
        return Rejected(Refusal.INVALID_PARTITION_NAME, "invalid partition specified: (null)")
    if record.bitflags & EXPEDITED_REQUEUE and (refusal := _check_expedited_requeue(context)):
        return refusal
    refusal = filter_allowed_partitions(fields, context, uid) or node_constraints.resolve(fields, uid, context)
    refusal = refusal or check_reservation_groups(fields.get("reservation"), uid, context.cluster)
    if refusal is not None:
        return refusal
    fields.setdefault("requeue", context.config.job_requeue)
    fields |= _derive_min_nodes(fields)
    if fields.get("min_nodes") == 0:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    fields |= _derive_num_tasks(fields)
    if fields.get("mail_type"):
        fields["mail_user"] = mail_address(fields.get("mail_user"), uid, context)
    if record.priority not in (NO_VAL, 0):
        fields["requested_priority"] = record.priority
    if context.cluster.settings.buffers is not None:
        buffer = directives.parse_buffer_request(record, uid, context.cluster)
        if isinstance(buffer, Rejected):
            return buffer
        fields |= buffer
    return fields


def _check_expedited_requeue(context: Context) -> Rejected | None:
    """Return a rejection unless the cluster allows --requeue=expedite."""
    if not context.config.enable_expedited_requeue:
        return Rejected(Refusal.NOT_SUPPORTED, "--requeue=expedite needs SlurmctldParameters=enable_expedited_requeue")
    return None


def _with_cpus_for_tasks_per_node(spec: JobSpec) -> JobSpec:
    """Require enough CPUs on every node for --ntasks-per-node, even if the task count needs fewer."""
    per_node = spec.ntasks_per_node
    if not per_node or spec.overcommit or spec.num_tasks == per_node * spec.min_nodes:
        return spec
    return spec.with_(min_cpus_per_node=max(spec.min_cpus_per_node or 1, per_node * (spec.cpus_per_task or 1)))


def _bit_flags(record: JobDescription, context: Context) -> int:
    """Return the client's job flags plus STEPMGR_ENABLED and MEM_SET where they apply.

    MEM_SET makes the allocation response report the requested memory.
    """
    flags = record.bitflags | _STEPMGR if context.config.enable_stepmgr else record.bitflags
    return flags if record.pn_min_memory == NO_VAL64 else flags | int(JobFlag.MEM_SET)


def mail_address(user: object, uid: int, context: Context) -> str:
    """Return the recipient of a job's mail: `user` if given, otherwise the owner at MailDomain."""
    if user:
        return str(user)
    owner, domain = context.user_name(uid) or str(uid), context.config.mail_domain
    return f"{owner}@{domain}" if domain else owner


def _kill_invalid_dependency(flags: int) -> bool | None:
    """Return the value of --kill-on-invalid-dep, or None to use the cluster's default."""
    if flags & _KILL:
        return True
    return False if flags & _KEEP else None


def _derive_min_nodes(fields: dict[str, object]) -> dict[str, object]:
    """Return a `min_nodes` field derived from the node list, or nothing if none is needed.

    sbatch counts the listed nodes itself. REST and other clients leave that to the controller.
    """
    # sbatch counts 0 nodes for `-w "$UNSET"`. The task count then decides.
    if fields.get("min_nodes") == 0 and fields.get("num_tasks"):
        return {"min_nodes": 1}
    if "min_nodes" in fields or not fields.get("required_nodes"):
        return {}
    listed, max_nodes = len(set(expand(str(fields["required_nodes"])))), fields.get("max_nodes")
    return {"min_nodes": min(listed, max_nodes) if isinstance(max_nodes, int) else listed}


def _derive_num_tasks(fields: dict[str, object]) -> dict[str, object]:
    """Return a `num_tasks` field derived from --ntasks-per-node, which newer clients leave unset."""
    nodes, per_node = fields.get("min_nodes"), fields.get("ntasks_per_node")
    if "num_tasks" in fields or not isinstance(per_node, int) or not per_node:
        return {}
    return {"num_tasks": min(per_node * (nodes if isinstance(nodes, int) else 1), NO_VAL - 1)}


def _encode(text: str) -> bytes:
    """Encode a job script or environment as UTF-8, restoring surrogate-escaped bytes."""
    return text.encode("utf-8", "surrogateescape")
