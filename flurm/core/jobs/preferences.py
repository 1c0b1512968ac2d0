"""--prefer: features that take the place of a job's --constraint where such nodes are free when its turn comes."""

from flurm.core.places.features import is_expression, names_in
from flurm.core.records.jobs import Job, JobSpec


def as_preferred(job: Job) -> Job | None:
    """The job as a pass tries it first; None where it has no preference to go by."""
    spec = job.spec
    if not (spec.prefer and is_expression(spec.prefer, is_accepted=True) and suits_its_script(spec)):
        return None
    return job.with_(spec=spec.with_(features=spec.prefer))


def is_as_preferred(spec: JobSpec) -> bool:
    """Whether it asks for just what it prefers."""
    return bool(spec.prefer) and spec.features == spec.prefer


def suits_its_script(spec: JobSpec) -> bool:
    """Whether its preference, if it has one, names what --batch asks for."""
    if not (spec.prefer and spec.batch_features and is_expression(spec.batch_features, is_accepted=True)):
        return True
    return names_in(spec.batch_features) <= names_in(spec.prefer)
