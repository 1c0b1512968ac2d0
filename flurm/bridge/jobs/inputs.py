"""Resolution of a submitted job's `--data`, `--from` and continuation into `JobSpec.inputs` and dependencies.

The leader knows nothing about a purged job. The client checks such a source, and so does the node before it copies.
"""

from collections.abc import Mapping

from flurm.bridge.context import Context
from flurm.bridge.data_sets import refuse_if_unsupported
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import iter_array_records
from flurm.core.jobs.dependencies import FAILED, DependencyEvaluator, mark_whole_arrays
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency, Job, JobSpec
from flurm.core.records.storage import JobInput
from flurm.core.storage import data_sets
from flurm.slurm.provenance import RETRIES, Provenance
from protocol.job_inputs import (
    IDS_PREFIX,
    INSTANT_ENTRY,
    MAX_SOURCE_TASKS,
    NOT_STARTED,
    NOW_ADVICE,
    VERSIONS_PREFIX,
    Continuation,
    DataRef,
    JobPath,
    choose_version,
    describe_lost_version,
    input_paths,
    pin_version,
    pinned_versions,
)
from protocol.job_options import JobOptions
from protocol.messages import JobDescription


def with_same_inputs(spec: JobSpec) -> JobSpec:
    """Return the spec with which a job is submitted again, which says what its inputs were."""
    if not spec.inputs:
        return spec
    notes = [INSTANT_ENTRY] if any(item.is_pinned for item in spec.inputs) else []
    if versions := {item.source: item.data_id for item in spec.inputs if item.data_id}:
        notes += VERSIONS_PREFIX + ",".join(versions), IDS_PREFIX + ",".join(versions.values())
    replaced = VERSIONS_PREFIX, IDS_PREFIX, INSTANT_ENTRY
    others = (entry for entry in spec.spank_environment if not entry.startswith(replaced))
    return spec.with_(spank_environment=(*others, *notes))


def with_inputs(spec: JobSpec, options: JobOptions, record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Return a job's spec with its --data and --from, or a rejection."""
    data, files = options.data, options.from_jobs
    if options.now and not files:
        return Rejected(Refusal.INVALID_ARGUMENT, "--now needs --from")
    if not (data or files or options.continues):
        return spec
    feature = "`flurm continue`" if options.continues else "--data" if data else "--from"
    if refusal := refuse_if_unsupported(context.cluster, feature):
        return refusal
    if not record.script:
        return Rejected(Refusal.NOT_SUPPORTED, "only batch jobs can have --data and --from")
    if refusal := _refuse_retry_with_other_instant(spec, record):
        return refusal
    try:
        earlier = pinned_versions(spec.spank_environment)
        data = tuple(pin_version(ref, earlier) for ref in data)
        input_paths(data, files)
        inputs = (
            *([_resolve_continuation(options.continues, spec, context)] if options.continues else ()),
            *(_resolve_data(ref, earlier, spec, context) for ref in data),
            *(_resolve_job(each._replace(needs_success=not options.now), spec, context) for each in files),
        )
    except ValueError as error:
        return Rejected(Refusal.INVALID_ARGUMENT, str(error))
    if files and spec.kill_invalid_dependency is None:
        spec = spec.with_(kill_invalid_dependency=True)
    return spec.with_(inputs=inputs)


def _refuse_retry_with_other_instant(spec: JobSpec, record: JobDescription) -> Rejected | None:
    """Refuse to retry tasks whose instant has been deleted with their array. Their results would join its table."""
    if not record.array_inx or INSTANT_ENTRY not in spec.spank_environment:
        return None
    if (link := Provenance.parse(record.submit_line).link) is None or link.kind != RETRIES:
        return None
    text = (
        f"the tasks of job {link.job_id} shared one instant of an unfinished job's files (--from with --now), which a "
        f"retry would not get; `flurm rerun {link.job_id}` runs all tasks on the current files"
    )
    return Rejected(Refusal.INVALID_ARGUMENT, text)


def _resolve_data(placed: DataRef, earlier: Mapping[DataRef, str], spec: JobSpec, context: Context) -> JobInput:
    visible, ref = data_sets.visible_to(context.cluster, spec.user_name), placed._replace(target="")
    if ref in earlier:
        # Before machine version 9, a new data set could get the name and number of a removed one.
        visible = [each for each in visible if earlier[ref] in ("", each.id)]
        if ref not in (DataRef(each.owner, each.name, each.number) for each in visible):
            raise ValueError(describe_lost_version(placed))
    version = choose_version(visible, ref, spec.user_name or "")
    return JobInput(placed.place, str(DataRef(version.owner, version.name, version.number)), version.id)


def _resolve_continuation(continues: Continuation, spec: JobSpec, context: Context) -> JobInput:
    cluster = context.cluster
    job = cluster.jobs.get(continues.job_id) or next(iter_array_records(cluster, continues.job_id), None)
    if problem := _find_problem(job, Dependency("afterany", continues.job_id), spec, cluster):
        raise ValueError(f"job {continues.job_id} {problem}")
    return JobInput(".", str(continues.job_id), needs_success=False, first_job_id=continues.first_job_id)


def _resolve_job(source: JobPath, spec: JobSpec, context: Context) -> JobInput:
    cluster, evaluator = context.cluster, DependencyEvaluator(context.cluster, context.now_s)
    (dependency,) = mark_whole_arrays(cluster, (_end_of(source.job, "afterok"),))
    jobs = evaluator.targets(dependency)
    problem = _find_problem(next(iter(jobs), None), dependency, spec, cluster)
    if jobs and not problem:
        if dependency.whole_array and jobs[0].array and jobs[0].array.count > MAX_SOURCE_TASKS:
            problem = f"has more than {MAX_SOURCE_TASKS} tasks; name one of them"
        elif source.needs_success and FAILED in evaluator.target_states(dependency):
            problem = f"has not succeeded; {NOW_ADVICE}"
        elif not source.needs_success and any(job.state is JobState.PENDING and not job.restarts for job in jobs):
            problem = NOT_STARTED
    if problem:
        raise ValueError(f"--from {source}: job {source.job} {problem}")
    source_path = source.path if source.place != source.path else ""
    is_pinned = not (source.needs_success or all(job.state.is_finished for job in jobs))
    return JobInput(
        source.place, source.job, "", source_path, dependency.whole_array, source.needs_success, is_pinned=is_pinned
    )


def _find_problem(job: Job | None, dependency: Dependency, spec: JobSpec, cluster: Cluster) -> str:
    """Return why a job, or None if the cluster has no such record, cannot give files to one with `spec`, or ""."""
    if job is None:
        is_purged = dependency.job_id < cluster.next_job_id and not _is_known(cluster, dependency)
        return "" if is_purged else "does not exist"
    if (job.spec.user_id, job.spec.user_name) != (spec.user_id, spec.user_name):
        return "belongs to another user"
    return "has no directory of its own, because it was submitted without --sync" if job.spec.code is None else ""


def with_source_dependencies(cluster: Cluster, command: SubmitJob) -> SubmitJob | Rejected:
    """Make a job wait for the jobs whose files it needs: for their success, or else until they have saved and gone."""
    sources = dict.fromkeys(each for item in command.spec.inputs for each in _list_awaited(cluster, item, command))
    if sources and any(dependency.any_of for dependency in command.dependencies):
        return Rejected(Refusal.INVALID_ARGUMENT, "--from cannot be combined with a --dependency that contains '?'")
    added = (each for each in sources if _is_known(cluster, each) and each not in command.dependencies)
    return command.with_(dependencies=(*command.dependencies, *added))


def _list_awaited(cluster: Cluster, item: JobInput, command: SubmitJob) -> list[Dependency]:
    if item.data_id or item.is_pinned:
        return []
    if not (item.first_job_id and command.array):
        return [_end_of(item.source, "afterok" if item.needs_success else "afterany")]
    # The other tasks of the array may run for a long time.
    tasks = (
        job.array.task_id for job in iter_array_records(cluster, int(item.source)) if job.array and job.is_completing
    )
    return [
        Dependency("afterany", int(item.source), task)
        for task in tasks
        if task is not None and command.array.tasks >> task & 1
    ]


def _end_of(job: str, kind: str) -> Dependency:
    job_id, _, task_id = job.partition("_")
    return Dependency(kind, int(job_id), int(task_id) if task_id else None)


def _is_known(cluster: Cluster, dependency: Dependency) -> bool:
    return dependency.job_id in cluster.jobs or dependency.job_id in cluster.arrays
