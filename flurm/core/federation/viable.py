"""Select the clusters that may run a job (sbatch(1), --clusters and --cluster-constraint)."""

from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE
from flurm.core.records.federation import Membership, cluster_bit
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower


def viable_clusters(
    federation: Membership, spec: JobSpec, *, is_array: bool = False, is_new: bool = True
) -> int | Rejected:
    """Return the mask of requested clusters that match the job's features and accept jobs, or a rejection.

    Arrays and jobs with burst buffers must stay on their origin, and --immediate jobs do if it is viable. An origin
    that accepts no new jobs remains viable for existing ones, since it may be the only cluster that can run them.
    """
    featured = _mask_for_features(federation, spec.cluster_features)
    if not featured:
        return Rejected(Refusal.INVALID_CLUSTER_FEATURE)
    accepting = sum(cluster_bit(cluster_id) for cluster_id, member in federation.members.items() if member.accepts_jobs)
    accepting |= 0 if is_new else cluster_bit(federation.own)
    candidates = _mask_for_names(federation, spec.clusters) & featured & accepting
    local = candidates & cluster_bit(federation.own)
    local_kind = "a job array" if is_array else "a job with a burst buffer" if spec.burst_buffer else None
    if spec.fault_tolerance != NO_FAULT_TOLERANCE:  # A sibling may be Slurm, and has no history of the job's runs.
        local_kind = "a job with fault tolerance options"
    if spec.notify is not None:  # Only this cluster knows the destinations.
        local_kind = "a job with --notify"
    if spec.code is not None:
        local_kind = "a job with --sync"
    if spec.image_options:
        local_kind = "a job with --container-image"
    if local_kind and candidates and not local:
        return Rejected(Refusal.FED_NO_VALID_CLUSTERS, f"{local_kind} runs only on the cluster that it is submitted to")
    return (local if local and (local_kind or spec.immediate) else candidates) or Rejected(
        Refusal.FED_NO_VALID_CLUSTERS
    )


def are_members(federation: Membership, names: str | None) -> bool:
    """Return whether a --clusters list names only members of the federation."""
    return _means_all_clusters(names) or all(map(federation.cluster_id_of, _split_list(names)))


def _mask_for_names(federation: Membership, names: str | None) -> int:
    """Return the bitmask of the federation members in a --clusters list, or of all if it is empty."""
    cluster_ids = (
        federation.members
        if _means_all_clusters(names)
        else {federation.cluster_id_of(name) for name in _split_list(names)}
    )
    return sum(cluster_bit(cluster_id) for cluster_id in cluster_ids if cluster_id)


def _mask_for_features(federation: Membership, features: str | None) -> int:
    """Return the mask of members with any of the features, or with none of them after a leading `!`.

    Return 0 if a feature exists on no cluster.
    """
    tokens = _split_list(features)
    is_negated = not tokens or tokens[0].startswith("!")
    requested = {token.removeprefix("!") if is_negated else token for token in tokens}
    matches = {
        cluster_id: {ascii_lower(name) for name in member.features} & requested
        for cluster_id, member in federation.members.items()
    }
    if requested.difference(*matches.values()):
        return 0
    return sum(cluster_bit(cluster_id) for cluster_id, matched in matches.items() if bool(matched) != is_negated)


def _means_all_clusters(names: str | None) -> bool:
    """Return whether a --clusters value is empty or "all"."""
    return not names or names.lower() == "all"


def _split_list(text: str | None) -> list[str]:
    """Split a comma-separated list into lowercase tokens without spaces."""
    return [token for token in ascii_lower(text or "").replace(" ", "").split(",") if token]
