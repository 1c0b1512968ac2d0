"""Which clusters a job may go to: sbatch(1), --clusters and --cluster-constraint."""

from flurm.core.effects import Rejected
from flurm.core.records.case import lowered
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.ties import Membership, bit


def viable(federation: Membership, spec: JobSpec, *, is_array: bool = False, is_new: bool = True) -> int | Rejected:
    """Those that it names, that have one of its features, and that take jobs. An array stays where it is submitted,
    as does a job whose data are staged in before it starts; and one that is not to wait, if it may. An origin
    that takes no new jobs still counts for those that it has: it may be the only one that can run them."""
    featured = _featured(federation, spec.cluster_features)
    if not featured:
        return Rejected(Refusal.INVALID_CLUSTER_FEATURE)
    open_ = sum(bit(number) for number, each in federation.members.items() if each.takes_jobs)
    open_ |= 0 if is_new else bit(federation.own)
    found = _named(federation, spec.clusters) & featured & open_
    here = found & bit(federation.own)
    stays = "a job array" if is_array else "a job with a burst buffer" if spec.burst_buffer else None
    if stays and found and not here:
        return Rejected(Refusal.FED_NO_VALID_CLUSTERS, f"{stays} runs only on the cluster that it is submitted to")
    return (here if here and (stays or spec.immediate) else found) or Rejected(Refusal.FED_NO_VALID_CLUSTERS)


def are_members(federation: Membership, names: str | None) -> bool:
    """Whether a list of clusters names no others."""
    return _is_all(names) or all(map(federation.number_of, _words(names)))


def _named(federation: Membership, names: str | None) -> int:
    numbers = federation.members if _is_all(names) else {federation.number_of(name) for name in _words(names)}
    return sum(bit(number) for number in numbers if number)


def _featured(federation: Membership, features: str | None) -> int:
    """After a `!`, those that have none of the features. None at all where no cluster has one of them."""
    words = _words(features)
    is_negated = not words or words[0].startswith("!")
    wanted = {word.removeprefix("!") if is_negated else word for word in words}
    has = {number: {lowered(name) for name in each.features} & wanted for number, each in federation.members.items()}
    if wanted.difference(*has.values()):
        return 0
    return sum(bit(number) for number, some in has.items() if bool(some) != is_negated)


def _is_all(names: str | None) -> bool:
    return not names or names.lower() == "all"


def _words(text: str | None) -> list[str]:
    return [word for word in lowered(text or "").replace(" ", "").split(",") if word]
