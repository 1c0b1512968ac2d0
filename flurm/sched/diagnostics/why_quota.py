"""The part of `flurm why` that names the quota that holds a job."""

from flurm.core.policy import quotas
from flurm.core.policy.assoc_qos_limits import tres_name_of
from flurm.core.policy.limit_usage import LimitViolation
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import round_gpus
from flurm.core.records.registry import MEMORY

_RESOURCE_BY_TRES = {tres: resource for resource, tres in quotas.RESOURCES.items()}


def describe_quota(cluster: Cluster, violation: LimitViolation) -> str | None:
    """Describe a violated quota, or return None if the limit is not one of `flurm quota`."""
    bound = violation.bound
    resource = _RESOURCE_BY_TRES.get(tres_name_of(cluster.registry, bound.tres))
    if resource is None or not quotas.is_quota(cluster, bound):
        return None
    unit = "M" if bound.tres == MEMORY else ""
    amount, needed = f"{resource}={bound.amount}{unit}", f"{round_gpus(violation.requested)}{unit}"
    is_per_user = bound.limit.name == quotas.PER_USER_LIMIT
    quota = f"the per-user quota {amount}" if is_per_user else f"the quota {amount} of {bound.owner}"
    if violation.is_permanent:
        text = f"cannot start as requested: it needs {needed}, more than {quota}"
    else:
        text = (
            f"is waiting for {quota}: running jobs hold {round_gpus(violation.used)}{unit}, and it needs {needed} more"
        )
    return f"{text}; a job submitted with --preemptible may exceed quotas"
