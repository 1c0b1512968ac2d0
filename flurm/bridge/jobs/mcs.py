"""The MCS decisions that need the host's user and group databases. See `flurm.core.policy.mcs` for the rest."""

from flurm.core.effects import Rejected
from flurm.core.policy.mcs import needs_label
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.mcs import Mcs
from flurm.core.records.name_case import ascii_lower
from flurm.slurm import name_service


def with_group_label(mcs: Mcs | None, spec: JobSpec) -> JobSpec | Rejected:
    """Under mcs/group, check the requested label, or choose the first allowed group of the job's user."""
    if mcs is None or mcs.plugin != "group" or not (spec.mcs_label or needs_label(mcs, spec)):
        return spec
    user_groups = name_service.groups_of(spec.user_id).intersection(mcs.groups)
    label = spec.mcs_label or next((name for name in mcs.groups if name in user_groups), None)
    return spec.with_(mcs_label=label) if label in user_groups else Rejected(Refusal.INVALID_MCS_LABEL)


def has_label(cluster: Cluster, uid: int, label: str) -> bool:
    """Return whether an MCS label is one of a user's own under the configured MCSPlugin."""
    if (mcs := cluster.settings.mcs) is None:
        return False
    match mcs.plugin:
        case "user":
            return label == (name_service.user_name(uid) or str(uid))
        case "group":
            return label in mcs.groups and bool(name_service.groups_of(uid).intersection([label]))
        case "account":
            registry, name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
            user = registry.user_by_uid(uid)
            return user is not None and any(
                registry.association(name, label, user.name, ascii_lower(partition))
                for partition in ("", *cluster.partitions)
            )
    return True  # Under mcs/label, every user may use every label.
