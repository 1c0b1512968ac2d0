"""The rules for data sets: their names, uploads, versions and removal.

A version begins as an upload to one node. Publishing gives it a number and makes it the current version, and `upkeep`
then has a second node copy it. A removed version stays until no unfinished job uses it.
"""

from collections.abc import Iterable

from flurm.core.commands import BeginUpload, PublishUpload, RemoveData
from flurm.core.compat.dispatch import versioned
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.storage import DataVersion

MAX_VERSIONS_PER_USER, MAX_UPLOADS_PER_USER = 1000, 20
MAX_REMEMBERED_NAMES_PER_USER = 10_000


def visible_to(cluster: Cluster, user: str | None) -> list[DataVersion]:
    """Return a user's own versions and uploads, and the shared versions of others."""
    versions = (version for version in cluster.data_versions.values() if not version.is_removed)
    return [version for version in versions if version.owner == user or (version.is_shared and version.number)]


def owned_by(cluster: Cluster, owner: str, name: str | None = None) -> list[DataVersion]:
    """Return a user's versions and uploads, of all data sets or of one, oldest first."""
    found = (version for version in visible_to(cluster, owner) if version.owner == owner)
    return sorted((v for v in found if name in (None, v.name)), key=lambda v: (v.number, v.created_s, v.id))


def used_by(cluster: Cluster, job_ids: Iterable[int]) -> set[str]:
    """Return the IDs of the versions that these jobs have as inputs."""
    jobs = filter(None, map(cluster.jobs.get, job_ids))
    return {item.data_id for job in jobs for item in job.spec.inputs if item.data_id}


def begin_upload(cluster: Cluster, command: BeginUpload) -> Outcome:
    """Record an upload. A user with too many unfinished ones loses the oldest."""
    upload = command.upload.with_(created_s=command.now_s)
    if (known := cluster.data_versions.get(upload.id)) is not None:
        return Outcome(cluster) if known.owner == upload.owner else rejected(cluster, Refusal.ACCESS_DENIED)
    if sum(version.owner == upload.owner for version in cluster.data_versions.values()) >= MAX_VERSIONS_PER_USER:
        text = f"a user can have {MAX_VERSIONS_PER_USER:,} versions of data sets; delete some with `flurm data rm`"
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    earlier = [version for version in owned_by(cluster, upload.owner) if not version.number]
    return _store(cluster, [upload, *_removed(earlier[: 1 - MAX_UPLOADS_PER_USER])])


def publish_upload(cluster: Cluster, command: PublishUpload) -> Outcome:
    """Make an upload the current version, unless it equals that, and abandon the earlier uploads of its name."""
    upload = cluster.data_versions.get(command.id)
    if upload is None or upload.owner != command.owner or upload.is_removed:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, "the upload has been removed, or replaced by a later one")
    if upload.number:
        return Outcome(cluster)
    others = [other for other in owned_by(cluster, upload.owner, upload.name) if other is not upload]
    abandoned = [other for other in others if not other.number and other.created_s <= upload.created_s]
    versions = [other for other in others if other.number]
    upload = upload.with_(digest=command.digest, created_s=command.now_s)
    if versions and _repeats(upload, versions[-1]):
        return _store(cluster, _removed([*abandoned, upload]))
    removed = dict(cluster.removed_data.get(upload.owner, ()))
    number = max(removed.get("", 0), removed.get(upload.name, 0), *(version.last_number for version in versions)) + 1
    numbered = (version.with_(last_number=number) for version in (*versions, upload.with_(number=number)))
    return _store(cluster, [*numbered, *_removed(abandoned)])


def _repeats(upload: DataVersion, current: DataVersion) -> bool:
    # A version whose holders are gone must be replaceable by the same files.
    is_equal = (upload.digest, upload.is_shared) == (current.digest, current.is_shared)
    return is_equal and set(upload.holders) <= set(current.holders)


def remove(cluster: Cluster, command: RemoveData) -> Outcome:
    """Remove one version, or all versions and uploads of a data set, for its owner or an administrator."""
    if command.owner != command.user_name and not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED, "only its owner or an administrator may remove a data set")
    chosen = [each for each in owned_by(cluster, command.owner, command.name) if command.number in (0, each.number)]
    if not chosen:
        label = f"{command.owner}/{command.name}" + (f"@{command.number}" if command.number else "")
        return rejected(cluster, Refusal.INVALID_ARGUMENT, f"there is no data set {label}; see `flurm data list`")
    if last_number := max(version.last_number for version in chosen):
        cluster = remember_last_number(cluster, command.owner, command.name, last_number)
    return _store(cluster, _removed(chosen))


@versioned
def remember_last_number(cluster: Cluster, owner: str, name: str, number: int) -> Cluster:
    """Make sure that `NAME@NUMBER` never comes to mean other files."""
    numbers = dict(cluster.removed_data.get(owner, ())) | {name: number}
    if len(numbers) > MAX_REMEMBERED_NAMES_PER_USER:  # All of the user's later versions then start above these.
        numbers = {"": max(numbers.values())}
    return cluster.with_(removed_data=cluster.removed_data.set(owner, tuple(numbers.items())))


def _removed(versions: Iterable[DataVersion]) -> list[DataVersion]:
    return [version.with_(is_removed=True) for version in versions]


def _store(cluster: Cluster, versions: Iterable[DataVersion]) -> Outcome:
    return Outcome(cluster.with_(data_versions=cluster.data_versions.update({each.id: each for each in versions})))
