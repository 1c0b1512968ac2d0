"""Resolution of a submitted job's `--data` and `--from` into `JobSpec.inputs` and dependencies.

The leader knows nothing about a purged job. The client checks such a source, and so does the node before it copies.
"""

from collections.abc import Iterable, Mapping

from flurm.bridge.context import Context
from flurm.bridge.data_sets import refuse_if_unsupported
from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs.dependencies import FAILED, DependencyEvaluator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Dependency, JobSpec
from flurm.core.records.storage import JobInput
from flurm.core.storage import data_sets
from protocol.job_inputs import (
    IDS_PREFIX,
    VERSIONS_PREFIX,
    DataRef,
    JobPath,
    choose_version,
    describe_lost_version,
    input_paths,
    pinned_versions,
)
from protocol.job_options import JobOptions
from protocol.messages import JobDescription


def with_same_versions(spec: JobSpec) -> JobSpec:
    """Return the spec with which a job is submitted again, so that it gets the same versions of its data sets."""
    if not (versions := {item.source: item.data_id for item in spec.inputs if item.data_id}):
        return spec
    others = (entry for entry in spec.spank_environment if not entry.startswith((VERSIONS_PREFIX, IDS_PREFIX)))
    pins = VERSIONS_PREFIX + ",".join(versions), IDS_PREFIX + ",".join(versions.values())
    return spec.with_(spank_environment=(*others, *pins))


def with_inputs(spec: JobSpec, options: JobOptions, record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Return a job's spec with its --data and --from, or a rejection."""
    data, files = options.data, options.from_jobs
    if not (data or files):
        return spec
    if refusal := refuse_if_unsupported(context.cluster, "--data" if data else "--from"):
        return refusal
    if not record.script:
        return Rejected(Refusal.NOT_SUPPORTED, "only batch jobs can have --data and --from")
    try:
        earlier = pinned_versions(spec.spank_environment)
        data = tuple(_pin(ref, earlier) for ref in data)
        input_paths(data, files)
        inputs = (
            *(_resolve_data(ref, earlier, spec, context) for ref in data),
            *(_resolve_job(f, spec, context) for f in files),
        )
    except ValueError as error:
        return Rejected(Refusal.INVALID_ARGUMENT, str(error))
    if files and spec.kill_invalid_dependency is None:
        spec = spec.with_(kill_invalid_dependency=True)
    return spec.with_(inputs=inputs)


def _pin(ref: DataRef, earlier: Iterable[DataRef]) -> DataRef:
    """Return the version that the earlier job had, unless `ref` names another version or data set."""
    named = (old for old in earlier if old.name == ref.name and ref.owner in ("", old.owner))
    return next((old for old in named if ref.number in (0, old.number)), ref)


def _resolve_data(ref: DataRef, earlier: Mapping[DataRef, str], spec: JobSpec, context: Context) -> JobInput:
    visible = data_sets.visible_to(context.cluster, spec.user_name)
    if ref in earlier:
        # Before machine version 9, a new data set could get the name and number of a removed one.
        visible = [each for each in visible if earlier[ref] in ("", each.id)]
        if ref not in (DataRef(each.owner, each.name, each.number) for each in visible):
            raise ValueError(describe_lost_version(ref))
    version = choose_version(visible, ref, spec.user_name or "")
    return JobInput(ref.name, str(DataRef(version.owner, version.name, version.number)), version.id)


def _resolve_job(source: JobPath, spec: JobSpec, context: Context) -> JobInput:
    cluster, dependency = context.cluster, _success_of(source.job)
    evaluator = DependencyEvaluator(cluster, context.now_s)
    job = next(iter(evaluator.targets(dependency)), None)
    if job is None:
        is_purged = dependency.job_id < cluster.next_job_id and not _is_known(cluster, dependency)
        problem = "" if is_purged else "does not exist"
    elif (job.spec.user_id, job.spec.user_name) != (spec.user_id, spec.user_name):
        problem = "belongs to another user"
    elif job.array is not None and dependency.task_id is None:
        problem = f"is an array; name one of its tasks, as in {job.array.job_id}_{job.array.lowest}:{source.path}"
    elif job.spec.code is None:
        problem = "has no directory of its own, because it was submitted without --sync"
    else:
        problem = "has not succeeded" if FAILED in evaluator.target_states(dependency) else ""
    if problem:
        raise ValueError(f"--from {source}: job {source.job} {problem}")
    return JobInput(source.path, source.job)


def with_source_dependencies(cluster: Cluster, command: SubmitJob) -> SubmitJob | Rejected:
    """Make a job wait for the success of the jobs whose files it needs."""
    sources = dict.fromkeys(_success_of(item.source) for item in command.spec.inputs if not item.data_id)
    if sources and any(dependency.any_of for dependency in command.dependencies):
        return Rejected(Refusal.INVALID_ARGUMENT, "--from cannot be combined with a --dependency that contains '?'")
    added = (each for each in sources if _is_known(cluster, each) and each not in command.dependencies)
    return command.with_(dependencies=(*command.dependencies, *added))


def _success_of(job: str) -> Dependency:
    job_id, _, task_id = job.partition("_")
    return Dependency("afterok", int(job_id), int(task_id) if task_id else None)


def _is_known(cluster: Cluster, dependency: Dependency) -> bool:
    return dependency.job_id in cluster.jobs or dependency.job_id in cluster.arrays
