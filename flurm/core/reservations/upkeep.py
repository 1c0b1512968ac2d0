"""What time does to a reservation: it begins, has nodes replaced, and ends or moves on to its next time."""

from flurm.core.around import programs
from flurm.core.commands import TendReservations
from flurm.core.effects import Effect, ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job
from flurm.core.records.reservations import DAY_S, Reservation
from flurm.core.records.tables import put
from flurm.core.reservations.access import jobs_in, names_in, nodes_of
from flurm.core.reservations.choosing import KEEP_THEIR_NODES, chosen, is_without_a_spare, with_its_devices


def tend(cluster: Cluster, command: TendReservations) -> Outcome:
    """Make reservations what `tended` says."""
    effects: list[Effect] = []
    for name, offset_s in command.utc_offsets_s.items():
        if (known := cluster.reservations.get(name)) is not None:
            new = tended(cluster, known, command.now_s, offset_s)
            cluster, _, more = end(cluster, known, command.now_s) if new is None else store(cluster, new, command.now_s)
            effects += more
    return Outcome(cluster, effects=tuple(effects))


def tended(cluster: Cluster, known: Reservation, now_s: int, utc_offset_s: int) -> Reservation | None:
    """What it is to be now, where clocks have this offset at its start; None where its time is over."""
    if known.is_ahead_of(now_s):
        return None
    if known.period_s >= DAY_S and not known.has_begun and utc_offset_s != known.utc_offset_s:
        shift_s = known.utc_offset_s - utc_offset_s
        return known.with_(start_s=known.start_s + shift_s, end_s=known.end_s + shift_s, utc_offset_s=utc_offset_s)
    if now_s >= known.at(now_s).end_s:
        may_over_run = now_s < known.end_s + cluster.scheduling.over_run_s
        return known if may_over_run and any(job.id in cluster.active for job in jobs_in(cluster, known.name)) else None
    is_purged = known.has_begun and known.has("PURGE_COMP")  # one that was imported has a time without the flag too
    if is_purged and now_s >= max(known.start_s, known.used_s) + known.purge_after_s:
        return known.with_(used_s=now_s) if any(jobs_in(cluster, known.name)) else None
    return _with_nodes_of_today(cluster, known, now_s).with_(has_begun=_has_begun(known, now_s))


def _has_begun(known: Reservation, now_s: int) -> bool:
    return known.has_begun or (now_s >= known.start_s and not known.has("TIME_FLOAT"))


def _with_nodes_of_today(cluster: Cluster, known: Reservation, now_s: int) -> Reservation:
    if known.gres and not known.grants:
        known = with_its_devices(cluster, known, now_s)
    partition = cluster.partitions.get(known.partition or "")
    if known.has("ALL_NODES", "PART_NODES") and not known.cores:
        if known.partition and partition is None:
            return known
        return known.with_(nodes=tuple(cluster.names_in(partition.node_mask)) if partition else cluster.node_order)
    if known.has(*KEEP_THEIR_NODES) or len(known.cores) > 1:
        return known
    has = nodes_of(cluster, known)
    kept = shunned = 0
    for node in cluster.nodes_in(has):
        has_left = partition is not None and not partition.node_mask >> node.index & 1
        if node.is_out or has_left or (known.has("REPLACE") and known.has_begun and node.jobs and not known.cores):
            shunned |= 1 << node.index
        else:
            kept |= 1 << node.index
    if known.cores:
        found = None if kept else chosen(cluster, known.at(now_s).with_(node_count=1), now_s, shunned=shunned)
        return known if found is None else known.with_(nodes=found.nodes, cores=found.cores, grants=found.grants)
    if kept.bit_count() >= known.node_count or is_without_a_spare(cluster, known.at(now_s), now_s, has):
        return known  # on a full cluster that is asked every second, until a node comes free
    if known.has("REPLACE"):
        shunned |= sum(1 << node.index for node in cluster.nodes.values() if node.jobs) & ~kept
    for count in (known.node_count, kept.bit_count() + 1):
        if (found := chosen(cluster, known.at(now_s).with_(node_count=count), now_s, kept, shunned)) is not None:
            return known.with_(nodes=(*found.nodes, *cluster.names_in(has & ~kept))[: known.node_count])
    return known


def store(cluster: Cluster, new: Reservation, now_s: int) -> Outcome:
    """Put it in the place of the one of its name."""
    was = cluster.reservations.get(new.name)
    new = new.with_(has_begun=_has_begun(new, now_s))
    if was is not None and was.has_begun and new.has_begun:
        new = new if new.with_(used_s=was.used_s, end_s=was.end_s) == was else new.with_(changed_s=now_s)
    elif new.has_begun:
        cluster = _run(cluster, cluster.scheduling.reservation_prolog, new, now_s)
    return _changed(cluster.with_(reservations=cluster.reservations.set(new.name, new)), now_s)


def end(cluster: Cluster, known: Reservation, now_s: int) -> Outcome:
    """End its time, and the jobs that run in it. Unless it comes again, those that wait for it are held."""
    effects: list[Effect] = []
    again = known.moved_on(now_s)
    for job in list(jobs_in(cluster, known.name)):
        if job.state is JobState.PENDING:
            cluster = cluster if again else put(cluster, _left_behind(job, known))
        elif not known.has("FLEX"):
            over = job if again else job.with_(spec=job.spec.with_(reservation=None))
            cluster, _, more = lifecycle.finish(cluster, over, "time out", now_s, reason=Reason.TIME_LIMIT)
            effects += more
        elif not again:  # it runs on, and has nothing to do with a later one of this name
            cluster = put(cluster, _left_behind(job, known))
    if known.has_begun:
        cluster = _run(cluster, cluster.scheduling.reservation_epilog, known, now_s)
    table = cluster.reservations.delete(known.name)
    if again is not None:
        table = table.set(known.name, again.with_(id=cluster.next_reservation))
        cluster = cluster.with_(next_reservation=cluster.next_reservation + 1)
    return _changed(cluster.with_(reservations=table, jobs_changed_s=now_s), now_s, *effects)


def _left_behind(job: Job, gone: Reservation) -> Job:
    others = ",".join(name for name in names_in(job.spec) if name != gone.name)
    job = job.with_(spec=job.spec.with_(reservation=others or None))
    if others or gone.has("NO_HOLD_JOBS", "FLEX") or not job.priority:
        return job
    return job.with_(
        priority=0, hold="user", flags=job.flags | JobFlag.RESV_DEL_HOLD, reason=Reason.RESERVATION_DELETED,
        reason_text=f"Reservation {gone.name} was deleted", start_s=0, planned_nodes=0,
    )  # fmt: skip


def _run(cluster: Cluster, program: str | None, known: Reservation, now_s: int) -> Cluster:
    if program is None:
        return cluster
    limit_s = cluster.settings.prolog_limit_s
    return programs.decide(cluster, programs.RESERVATION, (program,), now_s, arguments=(known.name,), limit_s=limit_s)


def _changed(cluster: Cluster, now_s: int, *effects: Effect) -> Outcome:
    after = cluster.with_(terms_version=cluster.terms_version + 1, nodes_changed_s=now_s)
    return Outcome(after, effects=(*effects, ScheduleSoon()))
