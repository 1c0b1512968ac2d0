"""Jobs that exceed the limits of all their partitions, on a cluster without a slurm.conf.

Slurm queues such a job without a word. Here it is refused if it asks for too much time. One that is too large is
accepted with a warning, because nodes may yet join.
"""

from collections.abc import Iterator

from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import fair_sharing
from flurm.core.jobs.access_checks import resolve_spec
from flurm.core.jobs.validation import infeasibility_in, validate_submission
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.select.request import resource_request_of
from flurm.slurm.reason_phrases import describe_reason


def refuse_if_too_long(cluster: Cluster, command: SubmitJob) -> Rejected | None:
    """Return a rejection if a job's time limit exceeds that of all its partitions."""
    minutes = command.spec.time_limit_min or 0
    may_exceed = any(minutes > partition.max_time_min for partition in cluster.partitions.values())
    if not (cluster.settings.has_lab_defaults and may_exceed) or validate_submission(cluster, command):
        return None
    obstacles = _find_obstacles(cluster, command.spec)
    if {reason for _, reason in obstacles} != {Reason.PARTITION_TIME_LIMIT}:
        return None
    longest = max((cluster.partitions[name] for name, _ in obstacles), key=lambda partition: partition.max_time_min)
    text = (
        f"the job could never start, because partition {longest.name} allows at most {longest.max_time_min} minutes "
        "(max_time_limit, max_time); lower --time, and use `flurm continue` to run for longer"
    )
    return Rejected(Refusal.INVALID_TIME_LIMIT, text)


def partition_limit_warnings(cluster: Cluster, command: SubmitJob, job_id: int) -> Iterator[str]:
    """Yield a warning for an accepted job that none of its partitions can run as they are."""
    for component in (command, *command.other_components):
        if obstacles := _find_obstacles(cluster, component.spec):
            reason = describe_reason(obstacles[0][1])
            yield f"warning: the job cannot start on the cluster as it is: {reason}; see `flurm why {job_id}`"
            return


def _find_obstacles(cluster: Cluster, spec: JobSpec) -> list[tuple[str, Reason]]:
    """Return each of a valid job's partitions with what keeps the job from starting there, or [] if one can run it."""
    if any(name not in cluster.partitions for name in spec.partitions):  # One was created after this state.
        return []
    cluster = fair_sharing.with_user(cluster, spec.user_id, spec.user_name)
    obstacles = []
    for choice in resolve_spec(cluster, spec).for_each_qos():
        shortest = choice.with_(time_limit_min=choice.time_min_min) if choice.time_min_min else choice
        for name in choice.partitions:
            if (problem := infeasibility_in(cluster, shortest, resource_request_of(shortest), name)) is None:
                return []
            if problem.reason is not None:
                obstacles.append((name, problem.reason))
    return obstacles
