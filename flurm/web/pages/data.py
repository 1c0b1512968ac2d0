"""The data page, which shows the listing of `flurm data list`. An administrator sees that of all users."""

from typing import Any

from flurm.bridge.data_sets import list_data, refuse_if_unsupported
from flurm.client.data_sets.listing import format_holders, sort_versions
from flurm.core.outcome import is_administrator
from flurm.web.pages.request import PageRequest

PAGE_SIZE = 200


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the data page."""
    cluster, user = page.context.cluster, page.user
    is_supported = refuse_if_unsupported(cluster, "this page") is None
    versions = sort_versions(list_data(cluster, user.name, is_administrator(cluster, user.uid))) if user else []
    offset = page.list_offset(len(versions), PAGE_SIZE)
    return {
        "is_supported": is_supported,
        "rows": [(version, format_holders(version)) for version in versions[offset : offset + PAGE_SIZE]],
        "offset": offset,
        "per_page": PAGE_SIZE,
        "total": len(versions),
    }
