"""Resolution of a submitted job's fault tolerance options into `JobSpec.fault_tolerance`."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.core.compat import capabilities
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.jobs import JobSpec
from protocol.fault_tolerance import SPANK_PREFIX, OptionValues, parse_arguments, parse_directives
from protocol.messages import JobDescription

NEEDS_UPGRADE = "fault tolerance options need state machine version 5; upgrade all controllers first"


def with_fault_tolerance(spec: JobSpec, record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Return the spec with the job's effective options, or a rejection if they are invalid."""
    try:
        requested = _requested_options(record)
    except ValueError as error:
        return Rejected(Refusal.NOT_SUPPORTED, str(error))
    if not requested:
        return spec
    if not capabilities.supports_fault_tolerance(context.cluster):
        return Rejected(Refusal.NOT_SUPPORTED, NEEDS_UPGRADE)
    options = FaultTolerance(**requested)
    if options.retries and record.requeue == 0:
        return Rejected(Refusal.NOT_SUPPORTED, "--retries cannot be combined with --no-requeue")
    return spec.with_(fault_tolerance=options, requeue=spec.requeue or bool(options.retries))


def _requested_options(record: JobDescription) -> OptionValues:
    """Return the options of the script, overridden by those of the command line. Raises ValueError."""
    values = parse_directives(record.script or "")
    for entry in record.spank_job_env:
        if entry and entry.startswith(SPANK_PREFIX):
            return values | parse_arguments(entry.removeprefix(SPANK_PREFIX))
    return values
