"""Submissions: a job description becomes a JobSpec, a Script and a command.

The command brings the script and the environment along where they are new: whoever has the command has them too, and
all of it is durable together. What only the controller's rules can tell (partitions, sizes, limits) is the core's to
judge; refused here is what the description says of itself: whose job it is, that there is a script, how large it is.
"""

from __future__ import annotations

from collections.abc import Callable

from flurm.bridge import releases, unbuilt
from flurm.bridge.buffers import directives
from flurm.bridge.calls import Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.jobs import privileges
from flurm.bridge.jobs.admission import keep_open_partitions, shown_host_of_client
from flurm.bridge.jobs.asked import asked, dependencies_of
from flurm.bridge.jobs.fields import split
from flurm.bridge.jobs.mcs import with_group_label
from flurm.bridge.jobs.owner import owner_of
from flurm.bridge.jobs.sampling import is_too_seldom
from flurm.bridge.nodes.identities import login_of
from flurm.bridge.reservations import refusal_by_groups
from flurm.config.site_settings import MAX_SCRIPT_BYTES
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.budget import RequestBudget
from flurm.core.jobs.targets import ArrayRequest, parse_array
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec, Script
from protocol.constants import NO_VAL, NO_VAL64, JobFlag
from protocol.hostlist import expand
from protocol.messages import JobDescription, JobDescriptionList

__all__ = [
    "MAX_SCRIPT_BYTES",
    "array_in",
    "command_of",
    "in_parts",
    "request_of",
    "submit",
    "submit_het_job",
    "without_script",
]

MOST_PARTS = 128
_Maker = Callable[[JobDescription, Context], SubmitJob | Rejected]
_KILL, _KEEP = int(JobFlag.KILL_INV_DEP), int(JobFlag.NO_KILL_INV_DEP)
_STEPMGR = int(JobFlag.STEPMGR_ENABLED)


def submit(record: JobDescription, context: Context) -> Mapped:
    """REQUEST_SUBMIT_BATCH_JOB."""
    command = command_of(record, context)
    return command if isinstance(command, Rejected) else for_jobs(command)


def command_of(record: JobDescription, context: Context) -> SubmitJob | Rejected:
    """The submission of a batch job."""
    request = request_of(record, context)
    if isinstance(request, Rejected):
        return request
    if not record.script:
        is_external = record.bitflags & JobFlag.EXTERNAL_JOB
        return unbuilt.refused("--external") if is_external else Rejected(Refusal.JOB_SCRIPT_MISSING)
    array = array_in(record, context)
    if isinstance(array, Rejected):
        return array
    dependencies = dependencies_of(record)
    if isinstance(dependencies, Rejected):
        return dependencies
    if not record.environment:
        return Rejected(Refusal.ENVIRONMENT_MISSING)
    has_buffers = context.cluster.settings.buffers is not None
    text = _bytes(directives.script_with(record.script, record.burst_buffer) if has_buffers else record.script)
    if len(text) >= MAX_SCRIPT_BYTES or len(text) > context.config.max_script_size:
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    environment = b"\0".join(_bytes(item) for item in record.environment if item is not None)
    (script_digest, environment_digest), new = context.introduce_blobs([text, environment])
    spec, script = request
    return SubmitJob(
        now_s=context.now_s,
        spec=spec,
        script=script.with_(digest=script_digest, size=len(text), environment_digest=environment_digest),
        array=array,
        dependencies=dependencies or (),
        hold=record.priority == 0,
        blobs=new,
        grants_priority=privileges.grants_priority(record, context),
        strict=releases.refuses_what_never_fits(context.version),
        waits_for_growth=releases.lets_partitions_grow(context.version),
    )


def array_in(record: JobDescription, context: Context) -> ArrayRequest | Rejected | None:
    """The tasks that are asked for; None of a job that is no array."""
    if not record.array_inx:
        return None
    array = parse_array(record.array_inx, context.cluster.settings.max_array_size)
    if array is not None and 0 < (most := context.config.max_array_tasks) < array.tasks.bit_count():
        return Rejected(Refusal.INVALID_ARRAY, f"a job array can have at most {most} tasks")
    return array or Rejected(Refusal.INVALID_ARRAY)


def submit_het_job(record: JobDescriptionList, context: Context) -> Mapped:
    """REQUEST_SUBMIT_BATCH_HET_JOB."""
    return in_parts(record, context, command_of, without_script)


def in_parts(record: JobDescriptionList, context: Context, leader: _Maker, follower: _Maker) -> Mapped:
    """The one command for all parts of a heterogeneous job."""
    if not 0 < len(record.job_req_list) <= MOST_PARTS or context.cluster.machine_version < 2:
        return Rejected(Refusal.NOT_SUPPORTED)
    parts: list[SubmitJob] = []
    budget = RequestBudget(context.cluster)
    for each in record.job_req_list:
        part = Rejected(Refusal.INVALID_ARRAY) if each.array_inx else (follower if parts else leader)(each, context)
        if isinstance(part, Rejected):
            return part
        if (refusal := budget.charge(part.spec, part.dependencies)) is not None:
            return refusal
        if parts and part.spec.user_id != parts[0].spec.user_id:
            return Rejected(Refusal.USER_ID_MISSING)
        if parts and part.spec.buffer_bytes is not None:
            if each.burst_buffer not in (None, record.job_req_list[0].burst_buffer):
                return Rejected(
                    Refusal.INVALID_BURST_BUFFER_REQUEST,
                    "only the first component of a heterogeneous job can have a burst buffer",
                )
            part = part.with_(spec=part.spec.with_(burst_buffer=None, buffer_pool=None, buffer_bytes=None))
        parts.append(part.with_(spec=part.spec.with_(requeue=parts[0].spec.requeue, mail_type=0)) if parts else part)
    return for_jobs(parts[0].with_(followers=tuple(parts[1:])))


def without_script(record: JobDescription, context: Context) -> SubmitJob | Rejected:
    """The submission of a job that only holds resources."""
    request, dependencies = request_of(record, context), dependencies_of(record)
    if isinstance(request, Rejected):
        return request
    if isinstance(dependencies, Rejected):
        return dependencies
    spec, script = request
    return SubmitJob(
        _with_full_nodes(spec) if releases.fills_nodes_with_tasks(context.version) else spec,
        script,
        now_s=context.now_s,
        dependencies=dependencies or (),
        hold=record.priority == 0,
        grants_priority=privileges.grants_priority(record, context),
        strict=releases.refuses_what_never_fits(context.version),
        waits_for_growth=releases.lets_partitions_grow(context.version),
    )


def request_of(record: JobDescription, context: Context) -> tuple[JobSpec, Script] | Rejected:
    """What a description asks for, without the text of its script; also for will-run tests."""
    owner = owner_of(record, context)
    if isinstance(owner, Rejected):
        return owner
    fields = privileges.of_submission(record, context) or asked(record, context)
    if isinstance(fields, Rejected):
        return fields
    if record.partition == "" and releases.refuses_empty_partition(context.version):
        return Rejected(Refusal.INVALID_PARTITION_NAME, "invalid partition specified: (null)")
    refusal = keep_open_partitions(fields, context, owner.uid)
    refusal = refusal or refusal_by_groups(fields.get("reservation"), owner.uid, context.cluster)
    if refusal is not None:
        return refusal
    fields.setdefault("requeue", context.config.job_requeue)
    fields |= _node_count(fields)
    if fields.get("min_nodes") == 0:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    fields |= _task_count(fields)
    if fields.get("mail_type"):
        fields["mail_user"] = mail_address(fields.get("mail_user"), owner.uid, context)
    if record.priority not in (NO_VAL, 0):
        fields["requested_priority"] = record.priority
    if context.cluster.settings.buffers is not None:
        buffer = directives.asked_for(record, owner.uid, context.cluster)
        if isinstance(buffer, Rejected):
            return buffer
        fields |= buffer
    asked_for, own = split(fields)
    spec = JobSpec(
        user_id=owner.uid,
        group_id=owner.gid,
        group_proven=True,
        user_name=context.user_name(owner.uid),
        login=login_of(context.told_of(owner.uid)) if context.cluster.machine_version >= 2 else None,
        submit_host=shown_host_of_client(context) or record.alloc_node,
        submit_sid=0 if record.alloc_sid == NO_VAL else record.alloc_sid,
        spank_environment=tuple(item for item in record.spank_job_env if item is not None),
        bit_flags=_bit_flags(record, context),
        kill_invalid_dependency=_kill_invalid_dependency(record.bitflags),
        response_host=record.resp_host,
        response_port=record.alloc_resp_port,
        protocol_version=context.version,
    ).with_(**asked_for)
    if spec.acctg_freq and is_too_seldom(spec, context):
        return Rejected(Refusal.INVALID_ACCT_FREQ)
    script = Script(argv=tuple(item for item in record.argv if item is not None)).with_(**own)
    labelled = with_group_label(context.cluster.settings.mcs, spec)
    if isinstance(labelled, Rejected):
        return labelled
    return RequestBudget(context.cluster).charge(spec) or (labelled, script)


def _with_full_nodes(spec: JobSpec) -> JobSpec:
    """With the CPUs for all of --ntasks-per-node on each node, where its tasks alone might not bring them."""
    each = spec.ntasks_per_node
    if not each or spec.overcommit or spec.num_tasks == each * spec.min_nodes:
        return spec
    return spec.with_(min_cpus_per_node=max(spec.min_cpus_per_node or 1, each * (spec.cpus_per_task or 1)))


def _bit_flags(record: JobDescription, context: Context) -> int:
    """The client's, and those that the controller adds: an allocation is told of memory that was asked for."""
    flags = record.bitflags | _STEPMGR if context.config.enable_stepmgr else record.bitflags
    return flags if record.pn_min_memory == NO_VAL64 else flags | int(JobFlag.MEM_SET)


def mail_address(user: object, uid: int, context: Context) -> str:
    """Whom mail about a job goes to: who is named, else its owner in the site's MailDomain."""
    if user:
        return str(user)
    owner, domain = context.user_name(uid) or str(uid), context.config.mail_domain
    return f"{owner}@{domain}" if domain else owner


def _kill_invalid_dependency(flags: int) -> bool | None:
    """--kill-on-invalid-dep: yes, no, or as the cluster does it."""
    if flags & _KILL:
        return True
    return False if flags & _KEEP else None


def _node_count(fields: dict[str, object]) -> dict[str, object]:
    """sbatch counts the nodes that a job names; REST and other programs leave that to the controller. Where
    it has counted none, as for `-w "$UNSET"`, the job's tasks decide."""
    if fields.get("min_nodes") == 0 and fields.get("num_tasks"):
        return {"min_nodes": 1}
    if "min_nodes" in fields or not fields.get("required_nodes"):
        return {}
    named, most = len(set(expand(str(fields["required_nodes"])))), fields.get("max_nodes")
    return {"min_nodes": min(named, most) if isinstance(most, int) else named}


def _task_count(fields: dict[str, object]) -> dict[str, object]:
    """Newer clients leave it to the controller to count the tasks of --ntasks-per-node."""
    nodes, each = fields.get("min_nodes"), fields.get("ntasks_per_node")
    if "num_tasks" in fields or not isinstance(each, int) or not each:
        return {}
    return {"num_tasks": min(each * (nodes if isinstance(nodes, int) else 1), NO_VAL - 1)}


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
