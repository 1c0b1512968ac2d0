"""Import of one job into the cluster under construction, with its script and notes on differences.

A job that would not start as its user intended (unknown arguments, missing reservation) gets an administrator hold.
"""

import re

from flurm.bridge.jobs import node_constraints
from flurm.bridge.jobs.owner import check_job_group, with_unverified_group
from flurm.core.jobs.defaults import with_default_memory
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.occupancy import mark_completing, occupy_nodes
from flurm.core.records.tables import put_job
from flurm.core.reservations.access import reservation_names
from flurm.core.select import licenses
from flurm.core.select.memory import UNSET_MEMORY, default_memory, default_memory_fields
from flurm.migrate.convert import job_state_file, limits
from flurm.migrate.convert.arrays import convert_array_task
from flurm.migrate.convert.builder import ImportBuilder
from flurm.migrate.convert.burst_buffers import import_buffer
from flurm.migrate.convert.dependencies import with_admin_hold
from flurm.migrate.convert.jobs import (
    UserNameLookup,
    convert_job,
    convert_request,
    job_id_of,
    parse_open_mode,
    runs_script,
)
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot
from flurm.slurm.sanitize import restore_text
from protocol.constants import INFINITE16, JobReason, JobStateFlag
from protocol.constants import JobFlag as BitFlag
from protocol.messages import JobInfo
from protocol.messages.stepmgr import JobRecord
from protocol.versions import Version

_MAX_JOB_STATE = max(JobState)
_USES_ARGUMENTS = re.compile(rb"\$\{?[1-9@*#]|\bgetopts?\b|\bshift\b|\bargv\b")


def reason_to_skip(cluster: Cluster, info: JobInfo, snapshot: SlurmSnapshot) -> str | None:
    """Return why a job cannot be imported, or None if it can."""
    base = info.job_state & 0xFF
    if base > _MAX_JOB_STATE or info.job_state & JobStateFlag.REVOKED:
        return "belongs to a federation; federated jobs cannot be imported"
    requested = [part for part in (info.partition or "").split(",") if part]
    if not any(part in cluster.partitions for part in requested):
        return f"partition {info.partition} is in neither slurm.conf nor slurmctld"
    if not is_waiting_to_start(info):
        return None
    record = job_state_file.find_saved_job(snapshot.saved, job_id_of(info), info)
    if not info.batch_flag and not (record and record.alloc_resp_port):
        return "pending salloc or srun allocations cannot be imported; run the command again"
    if runs_script(info) and _script_job_id(info) not in snapshot.scripts:
        return "slurmctld did not return its batch script"
    return None


def is_waiting_to_start(info: JobInfo) -> bool:
    """Return whether a job is pending and is not still completing an earlier run."""
    return info.job_state & 0xFF == JobState.PENDING and not info.job_state & JobStateFlag.COMPLETING


def import_job(
    builder: ImportBuilder, snapshot: SlurmSnapshot, info: JobInfo, tasks: int, user_name: UserNameLookup
) -> None:
    """Add one of slurmctld's jobs to the cluster being imported, and note any differences.

    `tasks` is the task bitmap of its whole array.
    """
    subject = f"job {job_id_of(info)}"
    (spec, script), array = convert_request(info, snapshot.version, user_name), convert_array_task(info, tasks)
    record = job_state_file.find_saved_job(snapshot.saved, job_id_of(info), info)
    if record is not None:
        spec, script = (
            job_state_file.with_saved_options(spec, record, info),
            job_state_file.with_saved_argv(script, record),
        )
        spec = spec if info.batch_flag else job_state_file.with_client_address(spec, record)
        array = array and job_state_file.with_submitted_range(array, record)
    elif runs_script(info) and not JobState(info.job_state & 0xFF).is_finished:
        builder.partial_job_count += 1
        spec = spec.with_(open_mode=parse_open_mode(snapshot.scripts.get(_script_job_id(info), b"")))
    spec = node_constraints.resolve_imported(builder.cluster.settings, spec, script.extra)
    try:
        job = convert_job(info, spec, script, builder.cluster, array, snapshot.fetched_s)
    except LookupError:
        builder.skipped.append(ImportNote(subject, f"runs on nodes that are not defined in slurm.conf: {info.nodes}"))
        return
    job = job if record is None else _with_saved_state(job, record, builder.cluster)
    job = limits.with_qos_choices(job, (snapshot.usage and snapshot.usage.qos_list) or ())
    job = _with_ntasks_per_core(_with_default_memory(job, builder.cluster), info, builder.cluster)
    job = _with_blobs(builder, snapshot, job, info)
    if info.state_reason == JobReason.PROLOG and job.launch == "sent":
        job = _note_running_prolog(builder, snapshot, job)
    job = job.with_(has_fixed_priority=bool(record and record.direct_set_prio and info.priority))
    if job.is_pending and any(name not in builder.cluster.reservations for name in reservation_names(job.spec)):
        builder.differences.append(
            ImportNote(subject, f"held because its reservation {job.spec.reservation} does not exist")
        )
        job = with_admin_hold(job)
    if job.is_pending and record is None and _lacks_arguments(info, snapshot):
        text = (
            "held because slurmctld does not report the arguments of its script; submit it again, or "
            "release it to run without them"
        )
        builder.differences.append(ImportNote(subject, text))
        job = with_admin_hold(job)
    job = _hold_if_group_unverified(builder, job)
    builder.cluster, job = import_buffer(builder.cluster, job, info.burst_buffer_state)
    builder.differences += [ImportNote(subject, text) for text in _differences(job, info, builder.cluster)]
    builder.cluster = put_job(builder.cluster, job)
    if job.id in builder.cluster.active:
        builder.cluster = occupy_nodes(builder.cluster, job, job.start_s)
        builder.cluster = mark_completing(builder.cluster, job)


def login_environment(job: Job) -> tuple[bytes, ...]:
    """Return a substitute for a job's unknown environment.

    As with `sbatch --export=NONE`, it makes the node build the user's login environment.
    """
    variables = {
        "SLURM_GET_USER_ENV": "1",
        "SLURM_EXPORT_ENV": "NONE",
        "SLURM_JOB_NAME": job.script.name,
        "SLURM_SUBMIT_DIR": job.script.work_dir,
        "SLURM_SUBMIT_HOST": job.spec.submit_host,
    }
    return tuple(
        restore_text(f"{name}={value}").encode(errors="surrogateescape") for name, value in variables.items() if value
    )


def _with_saved_state(job: Job, record: JobRecord, cluster: Cluster) -> Job:
    """Return an imported job with the details that only slurmctld's `job_state` file records.

    These are its partition list, limit overrides and implicit time limit.
    """
    job = limits.with_limit_overrides(job_state_file.with_saved_choices(job, record, cluster.partitions), record)
    return limits.with_implicit_time_limit(job, record, cluster.partitions.get(job.spec.partitions[0]))


def _note_running_prolog(builder: ImportBuilder, snapshot: SlurmSnapshot, job: Job) -> Job:
    """Add an import note that a batch job's Prolog is still running, and return the job.

    With PrologFlags=DeferBatch, its script is also marked as not yet sent to its node.
    """
    text = "its Prolog is still running and must finish on the first node within BatchStartTimeout plus 30 minutes"
    if snapshot.defers_scripts:
        job, text = job.with_(launch="wanted"), f"{text}; its script will not wait for the Prolog on other nodes"
    builder.differences.append(ImportNote(f"job {job.id}", text))
    return job


def _with_default_memory(job: Job, cluster: Cluster) -> Job:
    """Mark memory that the user did not request as a default, so that it follows the job's partition."""
    spec, partition = job.spec, cluster.partitions.get(job.partition)
    if partition is None or spec.bit_flags & BitFlag.MEM_SET or spec.mem_per_tres:
        return job
    requested = list(filter(None, map(cluster.partitions.get, spec.partitions)))
    defaults = [default_memory(cluster.settings, item) for item in requested]
    # With DefMemPerGPU, slurmctld reports the ordinary default until it has tried the job, and then 0.
    if any(default_memory_fields(cluster.settings, spec, item)["mem_per_tres"] for item in requested):
        defaults.append({"memory_per_node_mib": 0})
    defaults = [item or {"memory_per_cpu_mib": 0} for item in defaults]
    if not spec.memory_is_default and all(spec.with_(**UNSET_MEMORY | item) != spec for item in defaults):
        return job
    return job.with_(spec=with_default_memory(cluster, spec.with_(memory_is_default=True), partition))


def _with_ntasks_per_core(job: Job, info: JobInfo, cluster: Cluster) -> Job:
    """Keep an unlimited --ntasks-per-core under CR_ONE_TASK_PER_CORE, where it is not the default."""
    if info.boards_per_node.ntasks_per_core != INFINITE16 or "cr_one_task_per_core" not in cluster.settings.selection:
        return job
    return job.with_(spec=job.spec.with_(ntasks_per_core=INFINITE16))


def _hold_if_group_unverified(builder: ImportBuilder, job: Job) -> Job:
    """Note a job whose user is not in its group on this host, and hold it if it is pending.

    Either an administrator submitted the job or the user has since left the group; slurmctld does not report which.
    """
    problem = None if job.state.is_finished else check_job_group(job.spec, builder.cluster)
    if problem is None:
        return job
    is_pending = job.state is JobState.PENDING
    text = (
        "held; `scontrol release` allows it to run with that group"
        if is_pending
        else "the job keeps running, but will be held if it is requeued"
    )
    builder.differences.append(ImportNote(f"job {job.id}", f"{problem}: {text}"))
    return with_admin_hold(job.with_(spec=with_unverified_group(job.spec))) if is_pending else job


def _lacks_arguments(info: JobInfo, snapshot: SlurmSnapshot) -> bool:
    """Return whether a script uses arguments that slurmctld does not report.

    From 23.02 on, the arguments are available only from the submit line.
    """
    if snapshot.version <= Version.V22_05 or not info.command or info.submit_line:
        return False
    return _USES_ARGUMENTS.search(snapshot.scripts.get(_script_job_id(info), b"")) is not None


def _script_job_id(info: JobInfo) -> int:
    """Return the job ID under which the job's script is stored: the array's ID for an array task."""
    return info.array_job_id or job_id_of(info)


def _with_blobs(builder: ImportBuilder, snapshot: SlurmSnapshot, job: Job, info: JobInfo) -> Job:
    """Store an imported job's script and environment, and return the job with their digests.

    An unknown environment is replaced by the user's login environment. Without a script the job cannot be requeued.
    """
    script = snapshot.scripts.get(_script_job_id(info)) if info.batch_flag else None
    if job.is_interactive or (job.is_het_follower and script is not None):
        return job
    if script is None:
        return job.with_(spec=job.spec.with_(requeue=False))
    environment = snapshot.environments.get(_script_job_id(info))
    if environment is None:
        environment = login_environment(job)
        if job.is_pending:
            text = (
                "its environment is not known, so it will start with the user's login "
                "environment, as with --export=NONE"
            )
            builder.differences.append(ImportNote(f"job {job.id}", text))
        elif not job.state.is_finished and job.spec.requeue:
            text = "its environment is not known; if requeued, it will start with the user's login environment"
            builder.differences.append(ImportNote(f"job {job.id}", text))
    return job.with_(
        script=job.script.with_(
            digest=builder.add_blob(script),
            size=len(script),
            environment_digest=builder.add_blob(b"\0".join(environment)),
        )
    )


def _differences(job: Job, info: JobInfo, cluster: Cluster) -> list[str]:
    """Return notes on how an imported job will behave differently under FLURM."""
    notes = []
    is_running = not job.state.is_finished and job.allocation is not None
    if job.is_pending and (unknown := [name for name in job.spec.partitions if name not in cluster.partitions]):
        notes.append(f"partition {','.join(unknown)} is in neither slurm.conf nor slurmctld")
    if not job.state.is_finished and (missing := _missing_licenses(job, cluster)):
        effect = "the job stays pending" if job.is_pending else "if requeued, the job will stay pending"
        notes.append(
            f"slurm.conf has no license {missing}, and FLURM does not read resources.yaml: {effect} until the "
            "license is added to Licenses"
        )
    if is_running and not info.batch_flag and not job.is_interactive:
        notes.append("its salloc or srun process will not be notified if the allocation is ended from elsewhere")
    elif is_running and runs_script(info) and job.script.digest is None:
        notes.append("slurmctld did not return its batch script; the job keeps running but cannot be requeued")
    return notes


def _missing_licenses(job: Job, cluster: Cluster) -> str:
    """Return, separated by commas, the licenses that a job requests but slurm.conf lacks.

    Of alternatives such as `a|b`, the one with the fewest missing counts. Remote licenses are ignored, because they
    will come from the accounting daemon.
    """
    configured = licenses.parse(cluster.settings.licenses)
    missing = [
        [name for name, _ in licenses.requested(text).counts if name not in configured and "@" not in name]
        for text in licenses.alternatives(job.spec.licenses)
    ]
    fewest = min(missing, key=len)
    return ",".join(fewest)
