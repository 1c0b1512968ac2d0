"""FLURM's extensions of REQUEST_BATCH_SCRIPT: a job's whole submission, and support for `#FLURM` options.

`flurm retry` sends the submission back as a new one, which passes all plugins, permissions and limits again.
"""

import json

from flurm.bridge.context import Context
from flurm.bridge.federation.descriptions import rebuild_request
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.jobs.inputs import with_same_inputs
from flurm.bridge.jobs.work_directories import note_for_resubmission
from flurm.core.effects import Rejected
from flurm.core.jobs.defaults import restore_requested_cpus
from flurm.core.outcome import is_super_user
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.job_options import DIRECTIVE
from protocol.work_directories import with_note


def confirm_fault_tolerance() -> RpcResponse:
    """Tell a client that this controller honours fault tolerance options, which slurmctld would ignore."""
    return MessageType.RESPONSE_BATCH_SCRIPT, wire.BatchScript(DIRECTIVE)


def describe_submission(job: Job, context: Context) -> RpcResponse | Rejected:
    """Return the fields of a job's description and the size and throttle of its array, as JSON."""
    # The environment may hold secrets, so only those who can submit as the owner get it.
    if not context.owns(job) and not is_super_user(context.cluster, context.uid):
        return Rejected(Refusal.USER_ID_MISSING, f"job {job.id} belongs to another user")
    if job.het_components or job.spec.cronspec is not None:
        return Rejected(Refusal.NOT_SUPPORTED, "heterogeneous jobs and scrontab jobs cannot be submitted again")
    spec = with_same_inputs(restore_requested_cpus(job.spec))
    spec = spec.with_(licenses=spec.license_choice or spec.licenses)
    try:
        record = rebuild_request(job.with_(spec=spec), context.read_blob, _omitted_fields(spec), context.version)
    except KeyError:
        return Rejected(Refusal.JOB_SCRIPT_MISSING)
    if not record.script:
        return Rejected(Refusal.JOB_SCRIPT_MISSING)
    if context.cluster.settings.has_lab_defaults and job.spec.code is None:
        record.spank_job_env = with_note(record.spank_job_env, note_for_resubmission(job))
    unset = wire.JobDescription()
    record.job_id, record.step_id, record.priority = unset.job_id, unset.step_id, NO_VAL
    fields = {
        name: value for name in record.__struct_fields__ if (value := getattr(record, name)) != getattr(unset, name)
    }
    tasks, max_running = (job.array.count, job.array.max_running) if job.array else (0, 0)
    reply = {"description": fields, "tasks": tasks, "max_running": max_running}
    return MessageType.RESPONSE_BATCH_SCRIPT, wire.BatchScript(json.dumps(reply))


def _omitted_fields(spec: JobSpec) -> list[str]:
    """Return the fields that the controller filled in, and will fill in again."""
    is_omitted = {
        "begin_s": True,
        "burst_buffer": spec.buffer_bytes is not None,  # The stored script contains the directives.
        "memory_per_cpu_mib": spec.memory_is_default,
        "memory_per_node_mib": spec.memory_is_default,
        "time_limit_min": spec.takes_max_time,
        "wckey": (spec.wckey or "").startswith("*"),
    }
    return [name for name, omitted in is_omitted.items() if omitted]
