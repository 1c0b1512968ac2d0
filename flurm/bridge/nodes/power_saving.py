"""Power saving as clients and programs see it: what is not to be powered down, and what ResumeProgram is told.

`scontrol update SuspendExcNodes|SuspendExcParts|SuspendExcStates=` holds until the next reconfiguration; as in
slurmctld names are not looked up. Where power saving is off there is nothing to do but to show the list.
"""

from __future__ import annotations

import json

from flurm.bridge.calls import Mapped, for_jobs
from flurm.bridge.context import Context
from flurm.bridge.orders import Show
from flurm.bridge.shown.requested import sharing_of
from flurm.config.records import Config
from flurm.config.texts import with_text
from flurm.config.values import strings
from flurm.core.commands import KeepPowered
from flurm.core.nodes.power.idle import kept_list
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.power import KEPT_KEYS
from protocol.field_constants import UpdateMode
from protocol.hostlist import expand, fold
from protocol.messages import SuspendExcUpdate

__all__ = ["config_in_force", "exclude_nodes", "exclude_partitions", "exclude_states", "resume_file", "sharing_word"]


def exclude_nodes(record: SuspendExcUpdate, context: Context) -> Mapped:
    """REQUEST_SET_SUSPEND_EXC_NODES."""
    return _update("nodes", config_in_force(context).suspend_exc_nodes, record, context)


def exclude_partitions(record: SuspendExcUpdate, context: Context) -> Mapped:
    """REQUEST_SET_SUSPEND_EXC_PARTS."""
    return _update("partitions", config_in_force(context).suspend_exc_parts, record, context)


def exclude_states(record: SuspendExcUpdate, context: Context) -> Mapped:
    """REQUEST_SET_SUSPEND_EXC_STATES."""
    return _update("states", config_in_force(context).suspend_exc_states, record, context)


def _update(what: str, before: tuple[str, ...], record: SuspendExcUpdate, context: Context) -> Mapped:
    given = strings(record.update_str or "")
    match record.mode:
        case UpdateMode.ADD:
            words = (*before, *(word for word in given if word not in before))
        case UpdateMode.REMOVE if what == "nodes":
            words = _without_nodes(before, given)
        case UpdateMode.REMOVE:
            words = tuple(word for word in before if word not in given)
        case _:
            words = given
    if context.cluster.settings.power is None:
        return Show(KEPT_KEYS[what], ",".join(words))
    return for_jobs(KeepPowered(now_s=context.now_s, user_id=context.uid, what=what, words=words))


def _without_nodes(words: tuple[str, ...], given: tuple[str, ...]) -> tuple[str, ...]:
    """Names are taken out of the lists that they are in; a list with a count goes only as a whole."""
    gone = {name for names, count in filter(None, map(kept_list, given)) if count is None for name in names}
    left: list[str] = []
    for word in (each for each in words if each not in given):
        names, count = kept_list(word) or ([], 0)
        left += strings(fold([name for name in names if name not in gone])) if count is None else [word]
    return tuple(left)


def config_in_force(context: Context) -> Config:
    """The configuration with the lists as they are now, through whichever controller they were changed."""
    config, power = context.config, context.cluster.settings.power
    if power is not None:
        for what, key in KEPT_KEYS.items():
            config = with_text(config, key, ",".join(getattr(power.kept, what)))
    return config


def resume_file(cluster: Cluster, node_list: str) -> str:
    """What SLURM_RESUME_FILE holds: for which jobs the nodes are wanted, under the keys of 22.05 and of 24.11."""
    names = set(expand(node_list))
    ids = {job_id for name in names if name in cluster.nodes for job_id in cluster.nodes[name].jobs}
    jobs = [_told_of(cluster.jobs[job_id], cluster, names) for job_id in sorted(ids)]
    return json.dumps({"jobs": jobs, "all_nodes": node_list, "all_nodes_resume": node_list})


def sharing_word(job: Job, cluster: Cluster) -> str:
    """Whether a job shares its nodes, as programs are told."""
    return {0: "NO", 1: "YES", 2: "USER"}.get(sharing_of(job, cluster), "OK")


def _told_of(job: Job, cluster: Cluster, resumed: set[str]) -> dict[str, object]:
    nodes = fold([name for name in job.node_names if name in resumed])
    return {
        "extra": job.script.extra,
        "job_id": job.id,
        "features": job.features,
        "nodes": nodes,
        "nodes_alloc": fold(job.node_names),
        "nodes_resume": nodes,
        "oversubscribe": sharing_word(job, cluster),
        "partition": job.partition,
        "reservation": job.spec.reservation,
    }
