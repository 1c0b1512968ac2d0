"""Resolution of a submitted job's fault tolerance options into `JobSpec.fault_tolerance`.

The command line overrides the script's `#FLURM` lines, which override the defaults of the job's first partition. The
leader logs the result, so a later change of the defaults or of the job's partition does not affect the job.
"""

import posixpath

from flurm.bridge.context import Context
from flurm.bridge.jobs.container_images import with_image
from flurm.bridge.jobs.fair_sharing import make_preemptible
from flurm.bridge.jobs.inputs import with_inputs
from flurm.bridge.notifications import with_notifications
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.defaults import partition_names
from flurm.core.jobs.passed_checks import NODE_TABLES
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, FaultTolerance
from flurm.core.records.jobs import JobSpec
from flurm.core.records.state_cache import StateCache
from protocol.constants import NO_VAL16
from protocol.job_options import (
    NO_OPTIONS,
    OPTIONS,
    JobOptions,
    parse_arguments,
    requested_options,
    script_warnings,
)
from protocol.messages import JobDescription, JobDescriptionList
from protocol.venvs import LOCK_NAME, requested_venv

MIN_VOTERS_TO_FENCE = 3
_CAN_ALL_FENCE = StateCache[None, bool](NODE_TABLES)


def with_fault_tolerance(spec: JobSpec, record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Return the spec with the job's effective options, or a rejection if they are invalid."""
    try:
        requested = requested_options(record.script, record.spank_job_env)
    except ValueError as error:
        return Rejected(Refusal.NOT_SUPPORTED, str(error))
    if refusal := _refuse_selection_without_lock(requested, record):
        return refusal
    in_image = with_image(spec, requested, record, context)
    if isinstance(in_image, Rejected):
        return in_image
    with_files = with_inputs(in_image, requested, record, context)
    if isinstance(with_files, Rejected):
        return with_files
    spec = with_files
    notifying = with_notifications(spec, requested.notify, requested.notify_on, context)
    if isinstance(notifying, Rejected):
        return notifying
    spec = notifying
    if spec.notify is not None and record.array_inx and not {"end", "fail"} & {*spec.notify.events}:
        return Rejected(Refusal.NOT_SUPPORTED, "a job array sends only a summary, so --notify-on needs end or fail")
    values = _partition_defaults(spec, record, context).merge(requested).given(OPTIONS)
    if values.pop("preemptible", False):
        if isinstance(preemptible := make_preemptible(context.cluster, spec, record), Rejected):
            return preemptible
        spec = preemptible
    # Without a slurm.conf, --no-fence also means that the job does not wait for a node that it has lost.
    declines_fence = "fence" in values and record.script and context.cluster.settings.has_lab_defaults
    if not (any(values.values()) or declines_fence):
        return spec
    options = FaultTolerance(**values)
    if conflict := _find_conflict(options, requested, record):
        return Rejected(Refusal.NOT_SUPPORTED, conflict)
    if (limit := context.config.max_retries) is not None and requested.retries and requested.retries > limit:
        return Rejected(Refusal.NOT_SUPPORTED, f"--retries may be at most {limit} on this cluster (max_retries)")
    return spec.with_(fault_tolerance=options, requeue=spec.requeue or bool(options.retries))


def _refuse_selection_without_lock(requested: JobOptions, record: JobDescription) -> Rejected | None:
    if requested is NO_OPTIONS or not (arguments := requested.uv_arguments()):
        return None
    venv = requested_venv(record.spank_job_env)
    if venv == "" or posixpath.basename(venv or "") == LOCK_NAME:  # --no-venv overrides the script.
        return None
    text = f"{arguments[0]} needs a snapshot with a {LOCK_NAME}; submit the job from a uv project with `flurm submit`"
    return Rejected(Refusal.NOT_SUPPORTED, text)


def with_default_fence(command: SubmitJob, context: Context) -> SubmitJob:
    """Fence a job with --retries if the cluster has no slurm.conf and its leases outlast any one controller.

    A node that cannot fence would be closed to the job, so a cluster with such a node has no default.
    """
    options, cluster = command.spec.fault_tolerance, context.cluster
    if not options.retries or options.fence is not None or not cluster.settings.has_lab_defaults:
        return command
    if context.members is None or len(context.members.voters) < MIN_VOTERS_TO_FENCE or not _can_all_fence(cluster):
        return command
    return command.with_(spec=command.spec.with_(fault_tolerance=options.with_(fence=True)))


def _can_all_fence(cluster: Cluster) -> bool:
    if None not in (cache := _CAN_ALL_FENCE.for_state(cluster)):
        cache[None] = not any(node.lacks_supervision for node in cluster.nodes.values())
    return cache[None]


def without_fault_tolerance(
    command: SubmitJob | Rejected, record: JobDescription, context: Context, kind: str
) -> SubmitJob | Rejected:
    """For a `kind` of job that cannot have the options, reject requested ones and remove partition defaults."""
    if isinstance(command, Rejected) or command.spec.fault_tolerance is NO_FAULT_TOLERANCE:
        return command
    if any(requested_options(record.script, record.spank_job_env).given().values()):
        return reject_for(kind)
    requeue = context.config.job_requeue if record.requeue == NO_VAL16 else bool(record.requeue)
    return command.with_(spec=command.spec.with_(fault_tolerance=NO_FAULT_TOLERANCE, requeue=requeue))


def reject_for(kind: str) -> Rejected:
    """Build the rejection for a kind of job that cannot have fault tolerance options."""
    return Rejected(Refusal.NOT_SUPPORTED, f"{kind} cannot have fault tolerance options; remove the #FLURM lines")


def with_script_warnings(message: str | None, record: object) -> str | None:
    """Return `message` followed by the warnings about ignored `#FLURM` lines, if the request has a batch script."""
    job = next(iter(record.job_req_list), None) if isinstance(record, JobDescriptionList) else record
    warnings = script_warnings(job.script) if isinstance(job, JobDescription) and job.script else []
    return "\n".join(filter(None, [message, *warnings])) if warnings else message


def _partition_defaults(spec: JobSpec, record: JobDescription, context: Context) -> JobOptions:
    """Return the defaults of a batch job's first partition, unless the job has --no-requeue."""
    if not (defaults := context.config.partition_defaults) or not record.script or record.requeue == 0:
        return NO_OPTIONS
    text = defaults.get(next(iter(partition_names(context.cluster, spec)), ""))
    return parse_arguments(text) if text else NO_OPTIONS


def _find_conflict(options: FaultTolerance, requested: JobOptions, record: JobDescription) -> str | None:
    """Return why a requested option could have no effect, or None."""
    if not record.script:
        return "only batch jobs can have fault tolerance options"
    if options.retries and record.requeue == 0:
        return "--retries cannot be combined with --no-requeue"
    if options.retries is None and (requested.retry_on is not None or requested.retry_delay_s is not None):
        return "--retry-on and --retry-delay need --retries"
    if options.stall_timeout_s is None and requested.heartbeat_file is not None:
        return "--heartbeat-file needs --stall-timeout"
    return None
