"""Assembly of a cluster from a slurmctld snapshot, on the nodes and partitions of slurm.conf.

Anything that cannot be converted is noted per job and does not stop the import. This module orders the stages and
handles state that spans several jobs; `job_import` handles a single job.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from flurm.core import versions
from flurm.core.apply import apply
from flurm.core.burst_buffer import stages
from flurm.core.commands import Configure, SetSuspendExclusions
from flurm.core.effects import Rejected
from flurm.core.nodes.numbering import recompute_partitions
from flurm.core.nodes.power.idle import parse_node_exclusion
from flurm.core.nodes.power.jobs import await_nodes
from flurm.core.outcome import Outcome
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.jobs import HIGHEST_PRIORITY, Job
from flurm.core.records.power import EXCLUSION_KEYS
from flurm.core.records.tables import put_job, put_node
from flurm.core.scripts import prolog_epilog
from flurm.migrate.convert import nodes_partitions
from flurm.migrate.convert.allocations import convert_allocation, job_node_names, parse_node_list
from flurm.migrate.convert.arrays import array_task_mask, submitted_task_mask, with_purged_failures
from flurm.migrate.convert.builder import ImportBuilder
from flurm.migrate.convert.crontabs_triggers import import_crontabs, import_triggers
from flurm.migrate.convert.dependencies import import_dependencies, with_requeue_submit_times
from flurm.migrate.convert.job_import import import_job, is_waiting_to_start, login_environment, reason_to_skip
from flurm.migrate.convert.jobs import UserNameLookup, het_component_ids, job_id_of
from flurm.migrate.convert.reservations import convert_reservation, with_accounting_id
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot, format_backlog_warning
from flurm.migrate.convert.steps import convert_steps
from flurm.migrate.convert.unsupported import unsupported_option_notes
from flurm.migrate.convert.usage import import_usage
from flurm.slurm.sanitize import sanitize_record
from protocol.constants import JobStateFlag
from protocol.messages import JobInfo

__all__ = ["ImportResult", "convert_cluster", "login_environment"]


class ImportResult(NamedTuple):
    """The state imported from slurmctld, its job scripts and environments by digest, and the report."""

    cluster: Cluster
    blobs: dict[str, bytes]
    runtime_changes: tuple[str, ...]
    """Run-time changes that were imported."""
    differences: tuple[ImportNote, ...]
    """Items that were imported with differences."""
    skipped: tuple[ImportNote, ...]
    """Items that were not imported."""
    partial_job_count: int = 0
    """The number of batch jobs for which only the fields visible to clients are known."""


def convert_cluster(
    snapshot: SlurmSnapshot,
    configure: Configure,
    user_name: UserNameLookup,
    set_features: Mapping[str, str | None] | None = None,
) -> ImportResult:
    """Build a cluster by applying `configure` and then importing the snapshot.

    `set_features` maps the name of each NodeSet to its Feature.
    """
    for record in snapshot.records():
        sanitize_record(record)
    builder = ImportBuilder(apply(versions.switch_version(Cluster(), max(versions.VERSIONS)), configure).cluster)
    _import_nodes(builder, snapshot)
    _import_partitions(builder, snapshot, set_features or {})
    _import_reservations(builder, snapshot)
    _import_suspend_exclusions(builder, snapshot)
    snapshot = with_requeue_submit_times(snapshot)
    completing = [info for info in snapshot.jobs if info.job_state & JobStateFlag.COMPLETING]
    snapshot = replace(snapshot, jobs=tuple(map(_clear_nodeless_completing, snapshot.jobs)))
    _import_jobs(builder, snapshot, user_name)
    for info in completing:
        _rerun_epilog(builder, info)
    for convert in (import_crontabs, import_usage):
        builder.cluster, notes = convert(builder.cluster, snapshot)
        builder.differences += notes
    builder.cluster = builder.cluster.with_(next_priority=_next_priority(builder.cluster))
    builder.cluster, notes = import_dependencies(builder.cluster, snapshot.jobs, snapshot.fetched_s)
    builder.differences += [*notes, *unsupported_option_notes(builder.cluster, snapshot)]
    if snapshot.dbd_queue_size:
        builder.skipped.append(ImportNote("accounting", format_backlog_warning(snapshot.dbd_queue_size)))
    cluster = import_triggers(builder.cluster, snapshot).with_(
        next_job_id=snapshot.next_job_id or max(builder.cluster.jobs, default=builder.cluster.next_job_id - 1) + 1,
        imported_s=max([snapshot.fetched_s, *(job.submit_s for job in builder.cluster.jobs.values())]),
        steps=convert_steps(builder.cluster, snapshot),
        jobs_changed_s=configure.now_s,
        nodes_changed_s=configure.now_s,
    )
    text = (
        "its first node continues to manage its steps (stepmgr), so sacct will not show new steps, or the usage "
        "and exit code of any step"
    )
    builder.differences += [
        ImportNote(f"job {job_id}", text) for job_id, steps in sorted(cluster.steps.items()) if steps.manager
    ]
    return ImportResult(
        cluster,
        builder.blobs,
        tuple(builder.runtime_changes),
        tuple(builder.differences),
        tuple(builder.skipped),
        builder.partial_job_count,
    )


def _import_reservations(builder: ImportBuilder, snapshot: SlurmSnapshot) -> None:
    """Add slurmctld's reservations to the cluster, with their accounting IDs, and note differences."""
    for index, info in enumerate(snapshot.reservations):
        resv, subject = convert_reservation(info, index, snapshot.fetched_s), f"reservation {info.name}"
        recorded = with_accounting_id(resv, snapshot.db_reservations)
        if recorded is None and builder.cluster.accounting.backend == "daemon" and not resv.has_flag("TIME_FLOAT"):
            builder.differences.append(
                ImportNote(subject, "not found in the accounting database; sacct may not show the reservation's name")
            )
        table = builder.cluster.reservations.set(resv.name, recorded or resv)
        next_id = max(resv.id, *(other.id for other in table.values())) + 1
        builder.cluster = builder.cluster.with_(reservations=table, next_reservation=next_id)
        builder.runtime_changes.append(f"{subject}: {info.node_list or info.licenses}")
        if info.burst_buffer:
            builder.differences.append(
                ImportNote(subject, f"its reserved burst buffer space ({info.burst_buffer}) is not imported")
            )


def _next_priority(cluster: Cluster) -> int:
    """Return the next job's priority under priority/basic: one less than the last one assigned."""
    priorities = [job.priority + job.spec.nice for job in cluster.jobs.values() if job.priority]
    # Ignore manually set priorities, which are far lower.
    lowest = min((value for value in priorities if value > HIGHEST_PRIORITY // 2), default=HIGHEST_PRIORITY + 1)
    return max(2, lowest - 1)


def _import_nodes(builder: ImportBuilder, snapshot: SlurmSnapshot) -> None:
    """Apply slurmctld's node states to the configured nodes, add dynamic nodes, and note mismatches."""
    reported = {info.name or "": info for info in snapshot.nodes}
    for name, info in reported.items():
        configured = builder.cluster.nodes.get(name)
        if configured is None and nodes_partitions.is_dynamic(info):
            configured = nodes_partitions.build_dynamic_node(info, len(builder.cluster.node_order))
            builder.cluster = builder.cluster.with_(node_order=(*builder.cluster.node_order, name))
            builder.runtime_changes.append(f"node {name}: dynamic node")
        if configured is None:
            builder.skipped.append(ImportNote(f"node {name}", "not defined in slurm.conf"))
            continue
        node = nodes_partitions.convert_node(info, configured, builder.cluster)
        builder.cluster = put_node(builder.cluster, node)
        if node.is_out_of_service:
            labels = [node.state.name.lower()] + [str(f.name).lower() for f in NodeFlag if f and node.flags & f]
            builder.runtime_changes.append(f"node {name}: {'+'.join(labels)}, reason {node.reason!r}")
        if flags := nodes_partitions.skipped_node_flags(info, builder.cluster):
            builder.differences.append(
                ImportNote(f"node {name}", f"these state flags are not imported: {', '.join(flags)}")
            )
    for name in builder.cluster.node_order:
        if name not in reported:
            builder.differences.append(
                ImportNote(f"node {name}", "defined in slurm.conf but not yet known to slurmctld")
            )
    builder.cluster = recompute_partitions(builder.cluster, builder.cluster.configured_s)


def _import_partitions(builder: ImportBuilder, snapshot: SlurmSnapshot, set_features: Mapping[str, str | None]) -> None:
    """Import the partitions created or changed at run time, and note those that slurmctld lacks.

    `set_features` maps the name of each NodeSet to its Feature.
    """
    reported = set()
    for info in snapshot.partitions:
        reported.add(info.name)
        partition, changed = nodes_partitions.convert_partition(info, builder.cluster, set_features)
        if not changed:
            continue
        builder.runtime_changes.append(f"partition {partition.name}: {', '.join(changed)} changed at run time")
        builder.cluster = builder.cluster.with_(partitions=builder.cluster.partitions.set(partition.name, partition))
    for name in builder.cluster.partitions:
        if name not in reported:
            builder.differences.append(
                ImportNote(f"partition {name}", "missing from slurmctld but defined in slurm.conf, so it is recreated")
            )
    builder.cluster = recompute_partitions(builder.cluster, builder.cluster.configured_s)


def _import_suspend_exclusions(builder: ImportBuilder, snapshot: SlurmSnapshot) -> None:
    """Import the SuspendExc* settings that were changed at run time."""
    power, reported = builder.cluster.settings.power, snapshot.suspend_exclusions
    if power is None or reported is None:
        return
    # slurmctld reports a NodeSet by its name. In that case, also keep the exclusions from slurm.conf.
    nodes = tuple(entry for entry in reported.nodes if _matches_any_node(entry, builder.cluster))
    reported = reported.with_(
        nodes=nodes if nodes == reported.nodes else tuple(dict.fromkeys((*power.exclusions.nodes, *nodes)))
    )
    for field, key in EXCLUSION_KEYS.items():
        entries = getattr(reported, field)
        if {entry.lower() for entry in entries} == {entry.lower() for entry in getattr(power.exclusions, field)}:
            continue
        command = SetSuspendExclusions(now_s=builder.cluster.configured_s, user_id=0, kind=field, values=entries)
        builder.cluster, reply, _ = apply(builder.cluster, command)
        if isinstance(reply, Rejected):
            builder.skipped.append(
                ImportNote(
                    f"{key}={','.join(entries)}", "the value from slurmctld is invalid; using the value in slurm.conf"
                )
            )
        else:
            builder.runtime_changes.append(f"{key}={','.join(entries)}")


def _matches_any_node(entry: str, cluster: Cluster) -> bool:
    """Return whether a SuspendExcNodes entry names at least one node of the cluster."""
    names, _ = parse_node_exclusion(entry) or ([], None)
    return any(name in cluster.nodes for name in names)


def _rerun_epilog(builder: ImportBuilder, info: JobInfo) -> None:
    """Run EpilogSlurmctld again for a COMPLETING job, since slurmctld does not report whether it ended."""
    job = builder.cluster.jobs.get(job_id_of(info))
    if job is None or not builder.cluster.settings.epilog_slurmctld:
        return
    with_all_nodes = replace(info, nodes=info.job_resrcs.nodes)
    allocation = convert_allocation(with_all_nodes, builder.cluster)
    if allocation is None:
        builder.differences.append(ImportNote(f"job {job.id}", "was COMPLETING; EpilogSlurmctld will not run again"))
        return
    job = job.with_(
        allocation=job.allocation or allocation, node_names=job_node_names(with_all_nodes, allocation, builder.cluster)
    )
    builder.cluster = put_job(*prolog_epilog.start_epilog(builder.cluster, job, builder.cluster.configured_s))
    builder.differences.append(
        ImportNote(f"job {job.id}", "was COMPLETING; EpilogSlurmctld will run again because it may not have finished")
    )


def _clear_nodeless_completing(info: JobInfo) -> JobInfo:
    """Return the job without its COMPLETING flag if it has no nodes left.

    Such a job waits only for its burst buffer, or for EpilogSlurmctld, which ends when slurmctld does.
    """
    if not info.job_state & JobStateFlag.COMPLETING or parse_node_list(info.nodes):
        return info
    info = replace(info, job_state=info.job_state & ~int(JobStateFlag.COMPLETING))
    return replace(info, batch_host=None) if is_waiting_to_start(info) else replace(info, nodes=info.job_resrcs.nodes)


def _import_jobs(builder: ImportBuilder, snapshot: SlurmSnapshot, user_name: UserNameLookup) -> None:
    """Add slurmctld's jobs to the cluster, noting those that cannot be imported.

    This also reconstructs each array's task range and resumes the launch of CONFIGURING jobs.
    """
    arrays: dict[int, int] = {}
    for info in snapshot.jobs:
        if info.array_job_id:
            arrays[info.array_job_id] = arrays.get(info.array_job_id, 0) | array_task_mask(info)
    for array_id, listed in arrays.items():
        first = next(info for info in snapshot.jobs if info.array_job_id == array_id)
        submitted = submitted_task_mask(first, snapshot.scripts.get(array_id, b""))
        if submitted & listed == listed:
            arrays[array_id] = submitted
    problems = {job_id_of(info): reason_to_skip(builder.cluster, info, snapshot) for info in snapshot.jobs}
    for info in snapshot.jobs:
        problem = problems[job_id_of(info)]
        if (
            not problem
            and is_waiting_to_start(info)
            and any(problems.get(job_id, "unknown") for job_id in het_component_ids(info))
        ):
            problem = (
                f"is a pending component of heterogeneous job {info.het_job_id}, which has another component "
                "that cannot be imported"
            )
        if problem:
            builder.skipped.append(ImportNote(f"job {job_id_of(info)}", problem))
        else:
            import_job(builder, snapshot, info, arrays.get(info.array_job_id, 0), user_name)
    builder.cluster = _drop_missing_components(with_purged_failures(builder.cluster, snapshot))
    for info in snapshot.jobs:
        if info.job_state & JobStateFlag.CONFIGURING and job_id_of(info) in builder.cluster.active:
            _resume_configuring(builder, builder.cluster.jobs[job_id_of(info)])


def _resume_configuring(builder: ImportBuilder, job: Job) -> None:
    """Restart the launch preparation of a CONFIGURING job.

    The job keeps waiting for nodes that are powering up. PrologSlurmctld and the burst buffer script run again.
    """
    if job.state is JobState.RUNNING:
        allocations = [
            member.allocation for member in builder.cluster.components_of(job) if member.allocation is not None
        ]
        job = stages.enter_pre_run(job) if job.buffer_stage is BufferStage.RUNNING else job
        builder.cluster, job = await_nodes(builder.cluster, job, allocations)
        builder.cluster, job = prolog_epilog.start_prolog(builder.cluster, job, builder.cluster.configured_s)
        builder.cluster = stages.propagate_changes(
            Outcome(put_job(builder.cluster, job)), builder.cluster.configured_s
        ).cluster
    if job.launch == "wanted":
        builder.differences.append(
            ImportNote(f"job {job.id}", "was about to be launched; FLURM will repeat the launch")
        )


def _drop_missing_components(cluster: Cluster) -> Cluster:
    """Remove components that were not imported from the component lists of heterogeneous jobs."""
    for job in [job for job in cluster.jobs.values() if job.het_components]:
        leader, *followers = job.het_components
        cluster = put_job(
            cluster, job.with_(het_components=(leader, *(job_id for job_id in followers if job_id in cluster.jobs)))
        )
    return cluster
