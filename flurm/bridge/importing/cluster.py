"""A cluster out of what a slurmctld told, on the nodes and partitions that slurm.conf names.

Whatever is not understood holds nothing up: it is noted, job by job. Here is the order in which things are taken,
and what spans several jobs; `taking` has what is done for each one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from flurm.bridge.importing import states
from flurm.bridge.importing.answers import Answers, Note, backlog
from flurm.bridge.importing.arrays import array_tasks, asked_tasks, with_forgotten_failures
from flurm.bridge.importing.building import Building
from flurm.bridge.importing.holdings import allocation_of, names_of, node_names
from flurm.bridge.importing.jobs import UserName, job_id_of, parts_of
from flurm.bridge.importing.reservations import in_its_row, reservation_of
from flurm.bridge.importing.standing import with_crontabs, with_triggers
from flurm.bridge.importing.steps import steps_of
from flurm.bridge.importing.taking import login_environment, take_job, waits_to_start, why_not
from flurm.bridge.importing.unsupported import unsupported
from flurm.bridge.importing.usage import with_usage
from flurm.bridge.importing.waiting import with_reasons, with_requeues_timed
from flurm.bridge.readable import make_readable
from flurm.core import machine
from flurm.core.apply import apply
from flurm.core.around import programs
from flurm.core.buffers import stages
from flurm.core.commands import Configure, KeepPowered
from flurm.core.effects import Rejected
from flurm.core.nodes.numbering import with_members
from flurm.core.nodes.power.idle import kept_list
from flurm.core.nodes.power.jobs import await_nodes
from flurm.core.outcome import Outcome
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.jobs import HIGHEST_PRIORITY, Job
from flurm.core.records.power import KEPT_KEYS
from flurm.core.records.tables import put, put_node
from protocol.constants import JobStateFlag
from protocol.messages import JobInfo

__all__ = ["Imported", "cluster_of", "login_environment"]


class Imported(NamedTuple):
    """The state to begin with, the scripts and environments that it refers to, by digest, and what is to be told."""

    cluster: Cluster
    blobs: dict[str, bytes]
    taken: tuple[str, ...]
    """What was changed at run time and comes along."""
    differs: tuple[Note, ...]
    """What comes along, but not as it was."""
    left: tuple[Note, ...]
    """What does not come along."""
    told_in_part: int = 0
    """Batch jobs of which only what clients are told is known."""


def cluster_of(
    answers: Answers, configure: Configure, user_name: UserName, set_features: Mapping[str, str | None] | None = None
) -> Imported:
    """Everything that was told, as a cluster that `configure` has been applied to. `set_features` has the Feature of
    each NodeSet line, by its name."""
    for record in answers.records():
        make_readable(record)
    build = Building(apply(machine.switch(Cluster(), max(machine.VERSIONS)), configure).cluster)
    _take_nodes(build, answers)
    _take_partitions(build, answers, set_features or {})
    _take_reservations(build, answers)
    _take_exclusions(build, answers)
    answers = with_requeues_timed(answers)
    completing = [info for info in answers.jobs if info.job_state & JobStateFlag.COMPLETING]
    answers = replace(answers, jobs=tuple(map(_without_epilog, answers.jobs)))
    _take_jobs(build, answers, user_name)
    for info in completing:
        _take_epilog(build, info)
    for take in (with_crontabs, with_usage):
        build.cluster, notes = take(build.cluster, answers)
        build.differs += notes
    build.cluster = build.cluster.with_(next_priority=_next_priority(build.cluster))
    build.cluster, notes = with_reasons(build.cluster, answers.jobs, answers.asked_s)
    build.differs += [*notes, *unsupported(build.cluster, answers)]
    if answers.unreported:
        build.left.append(Note("accounting", backlog(answers.unreported)))
    cluster = with_triggers(build.cluster, answers).with_(
        next_job_id=answers.next_job_id or max(build.cluster.jobs, default=build.cluster.next_job_id - 1) + 1,
        imported_s=max([answers.asked_s, *(job.submit_s for job in build.cluster.jobs.values())]),
        steps=steps_of(build.cluster, answers),
        jobs_changed_s=configure.now_s,
        nodes_changed_s=configure.now_s,
    )
    text = (
        "its first node continues to manage its steps (stepmgr), so sacct will not show new steps, or the usage "
        "and exit code of any step"
    )
    build.differs += [Note(f"job {job_id}", text) for job_id, steps in sorted(cluster.steps.items()) if steps.manager]
    return Imported(
        cluster, build.blobs, tuple(build.taken), tuple(build.differs), tuple(build.left), build.told_in_part
    )


def _take_reservations(build: Building, answers: Answers) -> None:
    for place, info in enumerate(answers.reservations):
        known, about = reservation_of(info, place, answers.asked_s), f"reservation {info.name}"
        recorded = in_its_row(known, answers.reserved)
        if recorded is None and build.cluster.accounting.keeper == "daemon" and not known.has("TIME_FLOAT"):
            build.differs.append(
                Note(about, "not found in the accounting database; sacct may not show the reservation's name")
            )
        table = build.cluster.reservations.set(known.name, recorded or known)
        next_id = max(known.id, *(each.id for each in table.values())) + 1
        build.cluster = build.cluster.with_(reservations=table, next_reservation=next_id)
        build.taken.append(f"{about}: {info.node_list or info.licenses}")
        if info.burst_buffer:
            build.differs.append(Note(about, f"its reserved burst buffer space ({info.burst_buffer}) is not imported"))


def _next_priority(cluster: Cluster) -> int:
    """What priority/basic gives the next job: one less than the last; priorities that somebody set are far below."""
    given = [job.priority + job.spec.nice for job in cluster.jobs.values() if job.priority]
    lowest = min((each for each in given if each > HIGHEST_PRIORITY // 2), default=HIGHEST_PRIORITY + 1)
    return max(2, lowest - 1)


def _take_nodes(build: Building, answers: Answers) -> None:
    told = {info.name or "": info for info in answers.nodes}
    for name, info in told.items():
        known = build.cluster.nodes.get(name)
        if known is None and states.is_dynamic(info):
            known = states.joined(info, len(build.cluster.node_order))
            build.cluster = build.cluster.with_(node_order=(*build.cluster.node_order, name))
            build.taken.append(f"node {name}: dynamic node")
        if known is None:
            build.left.append(Note(f"node {name}", "not defined in slurm.conf"))
            continue
        node = states.node_of(info, known, build.cluster)
        build.cluster = put_node(build.cluster, node)
        if node.is_out:
            words = [node.state.name.lower()] + [str(f.name).lower() for f in NodeFlag if f and node.flags & f]
            build.taken.append(f"node {name}: {'+'.join(words)}, reason {node.reason!r}")
        if flags := states.uncarried_flags(info, build.cluster):
            build.differs.append(Note(f"node {name}", f"these state flags are not imported: {', '.join(flags)}"))
    for name in build.cluster.node_order:
        if name not in told:
            build.differs.append(Note(f"node {name}", "defined in slurm.conf but not yet known to slurmctld"))
    build.cluster = with_members(build.cluster, build.cluster.configured_s)


def _take_partitions(build: Building, answers: Answers, set_features: Mapping[str, str | None]) -> None:
    told = set()
    for info in answers.partitions:
        told.add(info.name)
        partition, changed = states.changed_partition(info, build.cluster, set_features)
        if not changed:
            continue
        build.taken.append(f"partition {partition.name}: {', '.join(changed)} changed at run time")
        build.cluster = build.cluster.with_(partitions=build.cluster.partitions.set(partition.name, partition))
    for name in build.cluster.partitions:
        if name not in told:
            build.differs.append(
                Note(f"partition {name}", "missing from slurmctld but defined in slurm.conf, so it is recreated")
            )
    build.cluster = with_members(build.cluster, build.cluster.configured_s)


def _take_exclusions(build: Building, answers: Answers) -> None:
    """Of a node set slurmctld tells the name: then the nodes that slurm.conf has stay excluded as well."""
    power, told = build.cluster.settings.power, answers.kept
    if power is None or told is None:
        return
    nodes = tuple(word for word in told.nodes if _names_a_node(word, build.cluster))
    told = told.with_(nodes=nodes if nodes == told.nodes else tuple(dict.fromkeys((*power.kept.nodes, *nodes))))
    for what, key in KEPT_KEYS.items():
        words = getattr(told, what)
        if {word.lower() for word in words} == {word.lower() for word in getattr(power.kept, what)}:
            continue
        command = KeepPowered(now_s=build.cluster.configured_s, user_id=0, what=what, words=words)
        build.cluster, reply, _ = apply(build.cluster, command)
        if isinstance(reply, Rejected):
            build.left.append(
                Note(f"{key}={','.join(words)}", "the value from slurmctld is invalid; using the value in slurm.conf")
            )
        else:
            build.taken.append(f"{key}={','.join(words)}")


def _names_a_node(word: str, cluster: Cluster) -> bool:
    names, _ = kept_list(word) or ([], None)
    return any(name in cluster.nodes for name in names)


def _take_epilog(build: Building, info: JobInfo) -> None:
    """Whether the EpilogSlurmctld of a COMPLETING job has ended is not told, and it runs at least once."""
    job = build.cluster.jobs.get(job_id_of(info))
    if job is None or not build.cluster.settings.epilog_slurmctld:
        return
    ran = replace(info, nodes=info.job_resrcs.nodes)
    had = allocation_of(ran, build.cluster)
    if had is None:
        build.differs.append(Note(f"job {job.id}", "was COMPLETING; EpilogSlurmctld will not run again"))
        return
    job = job.with_(allocation=job.allocation or had, node_names=node_names(ran, had, build.cluster))
    build.cluster = put(*programs.after_end(build.cluster, job, build.cluster.configured_s))
    build.differs.append(
        Note(f"job {job.id}", "was COMPLETING; EpilogSlurmctld will run again because it may not have finished")
    )


def _without_epilog(info: JobInfo) -> JobInfo:
    """A job that is COMPLETING on no node waits for its buffer, or for EpilogSlurmctld, which ends with slurmctld."""
    if not info.job_state & JobStateFlag.COMPLETING or names_of(info.nodes):
        return info
    info = replace(info, job_state=info.job_state & ~int(JobStateFlag.COMPLETING))
    return replace(info, batch_host=None) if waits_to_start(info) else replace(info, nodes=info.job_resrcs.nodes)


def _take_jobs(build: Building, answers: Answers, user_name: UserName) -> None:
    arrays: dict[int, int] = {}
    for info in answers.jobs:
        if info.array_job_id:
            arrays[info.array_job_id] = arrays.get(info.array_job_id, 0) | array_tasks(info)
    for array_id, known in arrays.items():
        first = next(info for info in answers.jobs if info.array_job_id == array_id)
        asked = asked_tasks(first, answers.scripts.get(array_id, b""))
        if asked & known == known:
            arrays[array_id] = asked
    problems = {job_id_of(info): why_not(build.cluster, info, answers) for info in answers.jobs}
    for info in answers.jobs:
        problem = problems[job_id_of(info)]
        if not problem and waits_to_start(info) and any(problems.get(part, "unknown") for part in parts_of(info)):
            problem = (
                f"is a pending component of heterogeneous job {info.het_job_id}, which has another component "
                "that cannot be imported"
            )
        if problem:
            build.left.append(Note(f"job {job_id_of(info)}", problem))
        else:
            take_job(build, answers, info, arrays.get(info.array_job_id, 0), user_name)
    build.cluster = _without_missing_parts(with_forgotten_failures(build.cluster, answers))
    for info in answers.jobs:
        if info.job_state & JobStateFlag.CONFIGURING and job_id_of(info) in build.cluster.active:
            _take_configuring(build, build.cluster.jobs[job_id_of(info)])


def _take_configuring(build: Building, job: Job) -> None:
    """A job that has not been launched yet waits on for nodes that are to come, and is made ready anew: by
    PrologSlurmctld, and by the script of its burst buffer."""
    if job.state is JobState.RUNNING:
        of_parts = [part.allocation for part in build.cluster.parts_of(job) if part.allocation is not None]
        job = stages.before_start(job) if job.buffer_stage is Stage.RUNNING else job
        build.cluster, job = await_nodes(build.cluster, job, of_parts)
        build.cluster, job = programs.before_start(build.cluster, job, build.cluster.configured_s)
        build.cluster = stages.settle(Outcome(put(build.cluster, job)), build.cluster.configured_s).cluster
    if job.launch == "wanted":
        build.differs.append(Note(f"job {job.id}", "was about to be launched; FLURM will repeat the launch"))


def _without_missing_parts(cluster: Cluster) -> Cluster:
    """Heterogeneous jobs go on with the further parts that there are."""
    for job in [job for job in cluster.jobs.values() if job.parts]:
        leader, *followers = job.parts
        cluster = put(cluster, job.with_(parts=(leader, *(each for each in followers if each in cluster.jobs))))
    return cluster
