"""The rules of machine version 7 that version 8 changed."""

from flurm.core.policy.effective_limits import find_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import User


def find_submitter(cluster: Cluster, uid: int, login: str | None) -> User | None:
    """Take a new login for the accounting user who has its uid."""
    return find_user(cluster.registry, uid, login)
