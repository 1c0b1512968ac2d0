"""Which job descriptions of a request are shown to job submit plugins."""

from __future__ import annotations

from flurm.bridge.context import Context
from flurm.bridge.jobs import crontabs, will_run
from flurm.bridge.jobs.control import jobs_to_change
from flurm.bridge.jobs.owner import owner_of
from flurm.bridge.jobs.submission import MOST_PARTS
from flurm.core.effects import Rejected
from flurm.core.records.jobs import Job
from protocol.constants import NO_VAL, MessageType
from protocol.messages import CrontabUpdateRequest, JobDescription, JobDescriptionList

__all__ = ["has_parts", "in_one", "to_look_at"]


def has_parts(record: object) -> bool:
    """Whether a request is for a heterogeneous job."""
    return isinstance(record, JobDescriptionList)


def in_one(record: object, said: list[str | None]) -> str:
    """What plugins have said to each look at a request, the same only once; lines for a part begin with its number."""
    once = said if has_parts(record) else dict.fromkeys(said)
    lines = ((part, line) for part, text in enumerate(once) if text for line in text.split("\n"))
    return "\n".join(f"{part}: {line}" if has_parts(record) else line for part, line in lines)


def to_look_at(msg_type: int, record: object, context: Context) -> list[tuple[JobDescription, Job | None]]:
    """Each with every job that it is to change; none in a name that is not the user's own, which is refused anyway.

    New jobs lose their site factor here: a plugin may give them one, their users may not.
    """
    if isinstance(record, JobDescriptionList):
        return [pair for each in record.job_req_list[:MOST_PARTS] for pair in to_look_at(msg_type, each, context)]
    if not isinstance(record, JobDescription | CrontabUpdateRequest):
        return []
    records = [record] if isinstance(record, JobDescription) else crontabs.descriptions_in(record)
    for each in records if msg_type != MessageType.REQUEST_UPDATE_JOB else ():
        each.site_factor = NO_VAL
    if not context.config.job_submit_plugins:
        return []
    own = [each for each in records if not isinstance(owner_of(each, context), Rejected)]
    if msg_type == MessageType.REQUEST_UPDATE_JOB:
        return [(each, job) for each in own for job in jobs_to_change(each, context)]
    return [
        (each, None) for each in own if msg_type != MessageType.REQUEST_JOB_WILL_RUN or not will_run.job_named(each)
    ]
