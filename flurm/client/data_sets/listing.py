"""The order and wording that `flurm data list` and the web UI share."""

from protocol import hostlist
from protocol.data_sets import DataListing, VersionInfo


def sort_versions(known: DataListing) -> list[VersionInfo]:
    """Return the versions by owner and name, with the user's own first."""
    return sorted(known.versions, key=lambda each: (each.owner != known.user, each.owner, each.name, each.number))


def format_holders(version: VersionInfo) -> str:
    """Return the nodes that keep a version, and say which are down or still copying it."""
    parts = [hostlist.fold_sorted(holder.node for holder in version.holders if holder.is_up)]
    parts += [f"{holder.node} (down)" for holder in version.holders if not holder.is_up]
    parts += [f"{version.copying_to} (copying)"] if version.copying_to else []
    return ", ".join(filter(None, parts)) or "none (lost)"
