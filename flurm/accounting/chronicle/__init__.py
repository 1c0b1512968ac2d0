"""What a command has changed, as reports. It follows from the states before and after, so that no rule can forget to
report, and every controller finds the same."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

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

__all__ = ["census", "census_of_jobs", "reports_of"]


def reports_of(change: Change, read_blob: Callable[[str], bytes]) -> Iterator[Report]:
    """Of a cluster that begins to keep accounts: all that it has."""
    command, before, (after, reply, _), _ = change
    if after.accounting.keeper == "nobody" or command.request_id in before.answers:
        return
    if after.accounting.keeper != before.accounting.keeper:
        if not after.jobs and after.accounting.keeper == "controllers":
            yield Dbd.DBD_FLUSH_JOBS, DbdClusterTres(event_time=command.now_s)
        yield from census(after, command.now_s)
        return
    yield from _of_records(change)
    yield from deeds.of(change)
    if isinstance(command, ChangeRegistry) and command.reports and reply == Done():
        yield from reports.decode(command.reports)
    for each in _scripts(change) if after.accounting.stored else ():
        script, environment = jobs.stored(after, each)
        with contextlib.suppress(StorageError):  # a replay, of a job that is forgotten and was reported long ago
            if script:
                yield Own.TEXT, Text(script, read_blob(script), True)
            if environment:
                yield Own.TEXT, Text(environment, read_blob(environment).replace(b"\0", b"\n") + b"\n", False)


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
