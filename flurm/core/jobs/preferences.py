"""The --prefer option: features that replace --constraint if matching nodes are free at scheduling time."""

from flurm.core.records.jobs import Job, JobSpec
from flurm.core.select.features import is_expression, names_in


def with_preferred_features(job: Job) -> Job | None:
    """Return the job with --prefer as its constraint, or None if it has no usable preference."""
    spec = job.spec
    if not (spec.prefer and is_expression(spec.prefer, is_accepted=True) and covers_batch_features(spec)):
        return None
    return job.with_(spec=spec.with_(features=spec.prefer))


def uses_preferred_features(spec: JobSpec) -> bool:
    """Return whether the spec's constraint equals its --prefer expression."""
    return bool(spec.prefer) and spec.features == spec.prefer


def covers_batch_features(spec: JobSpec) -> bool:
    """Return whether --prefer, if set, names all the features in --batch."""
    if not (spec.prefer and spec.batch_features and is_expression(spec.batch_features, is_accepted=True)):
        return True
    return names_in(spec.batch_features) <= names_in(spec.prefer)
