"""Power saving: updates of the SuspendExc* lists, and the job data for ResumeProgram.

`scontrol update SuspendExcNodes|SuspendExcParts|SuspendExcStates=` lasts until the next reconfigure. As in slurmctld,
the names are not validated.
"""

import json

from flurm.bridge.admin_requests import Show
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.bridge.info.requested import job_sharing_mode
from flurm.config.effective_values import with_slurm_setting
from flurm.config.records import Config
from flurm.config.values import strings
from flurm.core.commands import SetSuspendExclusions
from flurm.core.nodes.power.idle import parse_node_exclusion
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.power import EXCLUSION_KEYS
from protocol.field_constants import UpdateMode
from protocol.hostlist import expand, fold
from protocol.messages import SuspendExcUpdate


def exclude_nodes(record: SuspendExcUpdate, context: Context) -> Action:
    """Handle REQUEST_SET_SUSPEND_EXC_NODES."""
    return _update_exclusions("nodes", effective_config(context).suspend_exc_nodes, record, context)


def exclude_partitions(record: SuspendExcUpdate, context: Context) -> Action:
    """Handle REQUEST_SET_SUSPEND_EXC_PARTS."""
    return _update_exclusions("partitions", effective_config(context).suspend_exc_parts, record, context)


def exclude_states(record: SuspendExcUpdate, context: Context) -> Action:
    """Handle REQUEST_SET_SUSPEND_EXC_STATES."""
    return _update_exclusions("states", effective_config(context).suspend_exc_states, record, context)


def _update_exclusions(field: str, current: tuple[str, ...], record: SuspendExcUpdate, context: Context) -> Action:
    """Return the action that adds to, removes from or replaces a SuspendExc* list.

    `field` is "nodes", "partitions" or "states", and `current` holds that list's entries.
    """
    requested = strings(record.update_str or "")
    match record.mode:
        case UpdateMode.ADD:
            entries = (*current, *(entry for entry in requested if entry not in current))
        case UpdateMode.REMOVE if field == "nodes":
            entries = _without_nodes(current, requested)
        case UpdateMode.REMOVE:
            entries = tuple(entry for entry in current if entry not in requested)
        case _:
            entries = requested
    # Without power saving, the list only needs to be displayed.
    if context.cluster.settings.power is None:
        return Show(EXCLUSION_KEYS[field], ",".join(entries))
    return to_job_manager(SetSuspendExclusions(now_s=context.now_s, user_id=context.uid, kind=field, values=entries))


def _without_nodes(entries: tuple[str, ...], requested: tuple[str, ...]) -> tuple[str, ...]:
    """Remove nodes from SuspendExcNodes entries. An entry with a count can only be removed as a whole."""
    removed = {
        name for names, count in filter(None, map(parse_node_exclusion, requested)) if count is None for name in names
    }
    remaining: list[str] = []
    for entry in (item for item in entries if item not in requested):
        names, count = parse_node_exclusion(entry) or ([], 0)
        remaining += strings(fold([name for name in names if name not in removed])) if count is None else [entry]
    return tuple(remaining)


def effective_config(context: Context) -> Config:
    """Return the configuration with the current SuspendExc* lists from the replicated state."""
    config, power = context.config, context.cluster.settings.power
    if power is not None:
        for field, key in EXCLUSION_KEYS.items():
            config = with_slurm_setting(config, key, ",".join(getattr(power.exclusions, field)))
    return config


def resume_file(cluster: Cluster, node_list: str) -> str:
    """Return the JSON for SLURM_RESUME_FILE: the jobs on these nodes, with the keys of 22.05 and 24.11."""
    names = set(expand(node_list))
    ids = {job_id for name in names if name in cluster.nodes for job_id in cluster.nodes[name].jobs}
    jobs = [_resume_file_entry(cluster.jobs[job_id], cluster, names) for job_id in sorted(ids)]
    return json.dumps({"jobs": jobs, "all_nodes": node_list, "all_nodes_resume": node_list})


def oversubscribe_name(job: Job, cluster: Cluster) -> str:
    """Return a job's oversubscription mode as passed to site programs: NO, YES, USER or OK."""
    return {0: "NO", 1: "YES", 2: "USER"}.get(job_sharing_mode(job, cluster), "OK")


def _resume_file_entry(job: Job, cluster: Cluster, resumed: set[str]) -> dict[str, object]:
    """Build one job's JSON object for SLURM_RESUME_FILE. `resumed` names the nodes being powered up."""
    nodes = fold([name for name in job.node_names if name in resumed])
    return {
        "extra": job.script.extra,
        "job_id": job.id,
        "features": job.features,
        "nodes": nodes,
        "nodes_alloc": fold(job.node_names),
        "nodes_resume": nodes,
        "oversubscribe": oversubscribe_name(job, cluster),
        "partition": job.partition,
        "reservation": job.spec.reservation,
    }
