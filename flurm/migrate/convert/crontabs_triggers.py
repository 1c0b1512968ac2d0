"""Import of crontabs and triggers."""

import re

from flurm.bridge.jobs.crontabs import parse_cron_entry
from flurm.bridge.triggers import trigger_from_wire
from flurm.core.records.cluster import Cluster
from flurm.core.records.crontabs import CronSchedule, Crontab
from flurm.core.records.tables import put_job
from flurm.core.records.triggers import TriggerResource
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot
from protocol.constants import JobFlag


def import_crontabs(cluster: Cluster, snapshot: SlurmSnapshot) -> tuple[Cluster, list[ImportNote]]:
    """Make imported scrontab jobs recur. Return the cluster and notes on the jobs that will not.

    A job's schedule is available only from `job_state`.
    """
    notes = []
    for info in snapshot.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.state.is_finished or not info.bitflags & JobFlag.CRON_JOB:
            continue
        record, reported = (
            job_state_file.find_saved_job(snapshot.saved, job.id, info),
            snapshot.crontabs.get(info.user_id),
        )
        if record is None or reported is None or not record.job_details.details_crontab_entry.set:
            text = "this scrontab job will run once, but will not recur until its owner reinstalls the crontab"
            notes.append(ImportNote(f"job {job.id}", text))
            continue
        entry = record.job_details.details_crontab_entry
        crontab = cluster.crontabs.get(info.user_id) or Crontab(
            reported.crontab or "", _disabled_entries(reported.disabled_lines)
        )
        crontab = crontab.with_(entries=crontab.entries | {job.id: parse_cron_entry(entry)})
        cluster = put_job(cluster, job.with_(spec=job.spec.with_(cronspec=entry.cronspec or "")))
        cluster = cluster.with_(crontabs=cluster.crontabs.set(info.user_id, crontab))
    return cluster, notes


def _disabled_entries(lines: str | None) -> dict[int, CronSchedule]:
    """Return placeholders for crontab entries whose jobs were cancelled, keyed by negative job IDs."""
    ranges = re.findall(r"([0-9]+)(?:-([0-9]+))?", lines or "")
    never = CronSchedule(0, 0, 0, 0, 0)
    return {
        -index: never.with_(lines=(int(first), int(last or first))) for index, (first, last) in enumerate(ranges, 1)
    }


def import_triggers(cluster: Cluster, snapshot: SlurmSnapshot) -> Cluster:
    """Return the cluster with all triggers under their original IDs, except those of missing jobs."""
    for reported in snapshot.triggers:
        trigger = trigger_from_wire(reported, reported.trigger_array_user_id).with_(id=reported.trigger_array_trig_id)
        job_id = trigger.resource_id or ""
        if trigger.resource != TriggerResource.JOB or (job_id.isdecimal() and int(job_id) in cluster.jobs):
            cluster = cluster.with_(triggers=cluster.triggers.set(trigger.id, trigger))
        cluster = cluster.with_(next_trigger=max(cluster.next_trigger, trigger.id + 1))
    return cluster
