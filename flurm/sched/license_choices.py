"""Selection among alternative licenses (`-L 'a|b'`)."""

from collections.abc import Callable

from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from flurm.core.select import licenses
from flurm.sched.results import PendingReason


def choose_licenses[T](
    components: list[Job], prepare: Callable[[list[Job]], T | PendingReason]
) -> tuple[list[Job], T] | PendingReason:
    """Pick the first combination of alternative licenses (`-L 'a|b'`) that `prepare` accepts.

    Return the jobs with those licenses and the result of `prepare`, which rejects a choice by returning a pending
    reason. If every choice is blocked, return a pending reason. A busy license is reported in preference to a limit on
    another license.
    """
    if not any("|" in (job.spec.licenses or "") for job in components):
        return result if isinstance(result := prepare(components), PendingReason) else (components, result)
    reasons = []
    for specs in licenses.combinations(job.spec for job in components):
        choice = [job.with_(spec=spec) for job, spec in zip(components, specs, strict=True)]
        if not isinstance(result := prepare(choice), PendingReason):
            return choice, result
        reasons.append(result)
    return min(reasons, key=lambda pending: pending.reason is not Reason.LICENSES)
