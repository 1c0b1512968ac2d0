"""Checks of job fields that operators and job submit plugins may set, but ordinary users may not.

If plugins are configured, the check runs before them, so that the values they set are trusted. Otherwise it runs when
the request is converted to a command.
"""

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.outcome import is_operator
from flurm.core.records.enums import Refusal
from protocol.constants import NICE_OFFSET, NO_VAL
from protocol.messages import JobDescription


def check_before_plugins(record: JobDescription, context: Context, *, is_update: bool) -> Rejected | None:
    """Reject operator-only job fields from an ordinary user before the job submit plugins run.

    A new job's unauthorized priority is cleared in `record` instead.
    """
    if is_update:
        return _check_update_fields(record, context)
    if record.priority not in (0, NO_VAL) and not is_operator(context.cluster, context.uid):
        record.priority = NO_VAL
    return _check_submission_fields(record, context)


def check_submission(record: JobDescription, context: Context) -> Rejected | None:
    """Reject --reboot, AdminComment or a negative --nice in a non-operator's submission.

    With job submit plugins this does nothing, because the check has already run before them.
    """
    return None if context.config.job_submit_plugins else _check_submission_fields(record, context)


def check_update(record: JobDescription, context: Context) -> Rejected | None:
    """Reject a job update in which a non-operator sets SiteFactor.

    With job submit plugins this does nothing, because the check has already run before them.
    """
    return None if context.config.job_submit_plugins else _check_update_fields(record, context)


def grants_priority(record: JobDescription, context: Context) -> bool:
    """Return whether a new job's explicit priority has passed the job submit plugins.

    Such a priority applies even if the owner is not an operator.
    """
    has_priority = record.priority not in (0, NO_VAL)
    return has_priority and bool(context.config.job_submit_plugins)


def _check_submission_fields(record: JobDescription, context: Context) -> Rejected | None:
    """Reject a submission with --reboot, AdminComment or a negative --nice from a non-operator."""
    if record.reboot == 1:
        refusal = Rejected(Refusal.ACCESS_DENIED, "rebooting of nodes is only allowed for admins")
    elif record.admin_comment:
        refusal = Rejected(Refusal.ACCESS_DENIED)
    elif record.nice < NICE_OFFSET:
        refusal = Rejected(Refusal.INVALID_NICE)
    else:
        return None
    return None if is_operator(context.cluster, context.uid) else refusal


def _check_update_fields(record: JobDescription, context: Context) -> Rejected | None:
    """Reject a job update in which a non-operator sets SiteFactor."""
    is_denied = record.site_factor != NO_VAL and not is_operator(context.cluster, context.uid)
    return Rejected(Refusal.ACCESS_DENIED) if is_denied else None
