"""Standing orders that a slurmctld was given: crontabs and triggers."""

from __future__ import annotations

import re

from flurm.bridge.importing import saved
from flurm.bridge.importing.answers import Answers, Note
from flurm.bridge.importing.jobs import job_id_of
from flurm.bridge.jobs.crontabs import recurrence_of
from flurm.bridge.triggers import trigger_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import Crontab, Recurrence
from flurm.core.records.tables import put
from flurm.core.records.triggers import TriggerResource
from protocol.constants import JobFlag

__all__ = ["with_crontabs", "with_triggers"]


def with_crontabs(cluster: Cluster, answers: Answers) -> tuple[Cluster, list[Note]]:
    """The cluster whose jobs of scrontab recur; and those that do not, as only `job_state` says when."""
    notes = []
    for info in answers.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.state.is_finished or not info.bitflags & JobFlag.CRON_JOB:
            continue
        kept, told = saved.find(answers.saved, job.id, info), answers.crontabs.get(info.user_id)
        if kept is None or told is None or not kept.job_details.details_crontab_entry.set:
            text = "this scrontab job will run once, but will not recur until its owner reinstalls the crontab"
            notes.append(Note(f"job {job.id}", text))
            continue
        entry = kept.job_details.details_crontab_entry
        crontab = cluster.crontabs.get(info.user_id) or Crontab(told.crontab or "", _disabled(told.disabled_lines))
        crontab = crontab.with_(entries=crontab.entries | {job.id: recurrence_of(entry)})
        cluster = put(cluster, job.with_(spec=job.spec.with_(cronspec=entry.cronspec or "")))
        cluster = cluster.with_(crontabs=cluster.crontabs.set(info.user_id, crontab))
    return cluster, notes


def _disabled(lines: str | None) -> dict[int, Recurrence]:
    """Entries whose jobs were cancelled, under ids that no job has."""
    found = re.findall(r"([0-9]+)(?:-([0-9]+))?", lines or "")
    never = Recurrence(0, 0, 0, 0, 0)
    return {-at: never.with_(lines=(int(first), int(last or first))) for at, (first, last) in enumerate(found, 1)}


def with_triggers(cluster: Cluster, answers: Answers) -> Cluster:
    """The cluster with the triggers under their ids, but for those of jobs that it does not have."""
    for told in answers.triggers:
        trigger = trigger_of(told, told.trigger_array_user_id).with_(id=told.trigger_array_trig_id)
        job_id = trigger.resource_id or ""
        if trigger.resource != TriggerResource.JOB or (job_id.isdecimal() and int(job_id) in cluster.jobs):
            cluster = cluster.with_(triggers=cluster.triggers.set(trigger.id, trigger))
        cluster = cluster.with_(next_trigger=max(cluster.next_trigger, trigger.id + 1))
    return cluster
