"""What operators and a site's job submit plugins may give a job, and its user may not.

With plugins this is asked of a request before they look at it, so that what they leave in it is the site's own will;
without any, where the request becomes a command.
"""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.outcome import is_operator
from flurm.core.records.enums import Refusal
from protocol.constants import NICE_OFFSET, NO_VAL
from protocol.messages import JobDescription

__all__ = ["before_plugins", "grants_priority", "of_change", "of_submission"]


def before_plugins(record: JobDescription, context: Context, *, is_change: bool) -> Rejected | None:
    """Why whoever asks may not; a new job loses a priority that he may not give it."""
    if is_change:
        return _of_change(record, context)
    if record.priority not in (0, NO_VAL) and not is_operator(context.cluster, context.uid):
        record.priority = NO_VAL
    return _of_submission(record, context)


def of_submission(record: JobDescription, context: Context) -> Rejected | None:
    """The same of a new job, unless it was asked before plugins."""
    return None if context.config.job_submit_plugins else _of_submission(record, context)


def of_change(record: JobDescription, context: Context) -> Rejected | None:
    """The same of a change, unless it was asked before plugins."""
    return None if context.config.job_submit_plugins else _of_change(record, context)


def grants_priority(record: JobDescription, context: Context) -> bool:
    """Whether the priority of a new job counts whoever's job it is."""
    has_one = record.priority not in (0, NO_VAL)
    return has_one and bool(context.config.job_submit_plugins) and context.cluster.machine_version >= 2


def _of_submission(record: JobDescription, context: Context) -> Rejected | None:
    if record.reboot == 1:
        refusal = Rejected(Refusal.ACCESS_DENIED, "rebooting of nodes is only allowed for admins")
    elif record.admin_comment:
        refusal = Rejected(Refusal.ACCESS_DENIED)
    elif record.nice < NICE_OFFSET:
        refusal = Rejected(Refusal.INVALID_NICE)
    else:
        return None
    return None if is_operator(context.cluster, context.uid) else refusal


def _of_change(record: JobDescription, context: Context) -> Rejected | None:
    is_refused = record.site_factor != NO_VAL and not is_operator(context.cluster, context.uid)
    return Rejected(Refusal.ACCESS_DENIED) if is_refused else None
