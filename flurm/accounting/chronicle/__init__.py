"""What a command has changed, as reports. It follows from the states before and after, so that no rule can forget to
report, and every controller finds the same."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator

from flurm.accounting import reports
from flurm.accounting.chronicle import deeds, jobs, nodes, reservations, steps
from flurm.accounting.reports import Own, Report, Text
from flurm.core.commands import ChangeRegistry, Hear, Offered, SubmitJob, Wake
from flurm.core.effects import Done, Submitted
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Script
from flurm.core.watching import Change
from flurm.storage.errors import StorageError
from protocol.constants import DbdMessageType as Dbd
from protocol.messages import DbdClusterTres

__all__ = ["census", "census_of_jobs", "reports_of", "texts_of"]


def reports_of(change: Change, read_blob: Callable[[str], bytes]) -> Iterator[Report]:
    """Of a cluster that begins to keep accounts: all that it has."""
    command, before, (after, reply, _), _ = change
    if after.accounting.keeper == "nobody" or command.request_id in before.answers:
        return
    if after.accounting.keeper != before.accounting.keeper:
        if not after.jobs and after.accounting.keeper == "controllers":
            yield Dbd.DBD_FLUSH_JOBS, DbdClusterTres(event_time=command.now_s)
        yield from census(after, command.now_s)
        yield from texts_of(after, sorted(after.jobs), read_blob)
        return
    yield from (told := list(_of_records(change)))
    yield from deeds.of(change)
    if isinstance(command, ChangeRegistry) and command.reports and reply == Done():
        yield from reports.decode(command.reports)
    if after.accounting.stored:
        yield from _texts(after, [*_scripts(change), *_imported_scripts(change, told)], read_blob)


def texts_of(cluster: Cluster, ids: Iterable[int], read_blob: Callable[[str], bytes]) -> Iterator[Report]:
    """The scripts and environments of these jobs that are to be kept. They go behind the jobs' records: slurmdbd takes
    none that no record has named."""
    return _texts(cluster, (cluster.jobs[each].script for each in ids), read_blob)


def _texts(cluster: Cluster, scripts: Iterable[Script], read_blob: Callable[[str], bytes]) -> Iterator[Report]:
    pairs = (zip(jobs.stored(cluster, each), (True, False), strict=True) for each in scripts)
    for digest, is_script in dict.fromkeys(one for pair in pairs for one in pair):
        with contextlib.suppress(StorageError):  # a replay, of a job that is forgotten and was reported long ago
            if digest:
                content = read_blob(digest)
                yield Own.TEXT, Text(digest, content if is_script else content.replace(b"\0", b"\n") + b"\n", is_script)


def _imported_scripts(change: Change, told: list[Report]) -> list[Script]:
    """Those of imported jobs whose records are told: the history has them under slurmctld's digests, if at all."""
    after = change.outcome.cluster
    ids = (each.job_id for kind, each in told if kind == Dbd.DBD_JOB_START)
    known = (change.before.jobs.get(each) or after.jobs[each] for each in ids)
    return [job.script for job in known if job.submit_s <= after.imported_s]


def _scripts(change: Change) -> list[Script]:
    """Those of new jobs, and of new copies of a sibling's."""
    command, (after, reply, _) = change.command, change.outcome
    if isinstance(command, Hear):
        offered = (word.job_id for _, word in command.words if isinstance(word, Offered))
        return [after.jobs[each].script for each in offered if each in after.jobs]
    return [command.script] if isinstance(command, SubmitJob) and isinstance(reply, Submitted) else []


def census(cluster: Cluster, now_s: int) -> Iterator[Report]:
    """All that a cluster has now."""
    return _of_records(Change(Wake(now_s=now_s), Cluster(shape_version=-1), Outcome(cluster), [*sorted(cluster.jobs)]))


def census_of_jobs(cluster: Cluster, ids: list[int], now_s: int) -> Iterator[Report]:
    """These jobs and their steps, as they are now."""
    without_jobs = Cluster(nodes=cluster.nodes, reservations=cluster.reservations)
    return _of_records(Change(Wake(now_s=now_s), without_jobs, Outcome(cluster), [*ids]))


def _of_records(change: Change) -> Iterator[Report]:
    after, enforced = change.outcome.cluster, change.outcome.cluster.accounting.enforced
    if after.nodes is not change.before.nodes:
        yield from nodes.of(change)
    if after.reservations is not change.before.reservations:
        yield from reservations.of(change)
    for key in change.touched if "nojobs" not in enforced else ():
        if isinstance(key, int) and (job := after.jobs.get(key)) is not None:
            was = change.before.jobs.get(key)
            yield from jobs.of(was, job, change)
            if "nosteps" not in enforced and (job.node_names or (was and was.node_names)):
                yield from steps.of(was, job, change)
        elif isinstance(key, int):
            yield from jobs.revoked(change.before.jobs.get(key), change)
