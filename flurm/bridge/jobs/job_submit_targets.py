"""Selection of the job descriptions in a request that job submit plugins must see."""

from flurm.bridge.context import Context
from flurm.bridge.jobs import crontabs, will_run
from flurm.bridge.jobs.control import jobs_to_change
from flurm.bridge.jobs.owner import authorize_owner
from flurm.bridge.jobs.submission import MAX_HET_COMPONENTS
from flurm.core.effects import Rejected
from flurm.core.records.jobs import Job
from protocol.constants import NO_VAL, MessageType
from protocol.messages import CrontabUpdateRequest, JobDescription, JobDescriptionList


def is_het_request(record: object) -> bool:
    """Return whether a request is for a heterogeneous job."""
    return isinstance(record, JobDescriptionList)


def join_plugin_messages(record: object, messages: list[str | None]) -> str:
    """Join the user messages from all job submit plugin calls for one request.

    For a heterogeneous job, each line is prefixed with its component's index. Otherwise duplicates are dropped.
    """
    selected = messages if is_het_request(record) else dict.fromkeys(messages)
    lines = ((index, line) for index, text in enumerate(selected) if text for line in text.split("\n"))
    return "\n".join(f"{index}: {line}" if is_het_request(record) else line for index, line in lines)


def plugin_targets(msg_type: int, record: object, context: Context) -> list[tuple[JobDescription, Job | None]]:
    """Return the (description, job to update or None) pairs to pass to the job submit plugins.

    Descriptions for a user that the caller may not act for are omitted, since they will be rejected anyway. This also
    clears the site factor of new jobs, which plugins may set but users may not.
    """
    if isinstance(record, JobDescriptionList):
        return [
            pair
            for desc in record.job_req_list[:MAX_HET_COMPONENTS]
            for pair in plugin_targets(msg_type, desc, context)
        ]
    if not isinstance(record, JobDescription | CrontabUpdateRequest):
        return []
    records = [record] if isinstance(record, JobDescription) else crontabs.job_descriptions(record)
    for desc in records if msg_type != MessageType.REQUEST_UPDATE_JOB else ():
        desc.site_factor = NO_VAL
    if not context.config.job_submit_plugins:
        return []
    authorized = [desc for desc in records if not isinstance(authorize_owner(desc, context), Rejected)]
    if msg_type == MessageType.REQUEST_UPDATE_JOB:
        return [(desc, job) for desc in authorized for job in jobs_to_change(desc, context)]
    return [
        (desc, None)
        for desc in authorized
        if msg_type != MessageType.REQUEST_JOB_WILL_RUN or not will_run.existing_job_id(desc)
    ]
