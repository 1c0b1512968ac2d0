"""The users page, which shows operators the listing of `flurm users list`."""

from typing import Any

from flurm.console.refused import CallRefusedError
from flurm.console.users import Users
from flurm.web.pages.request import PageError, PageRequest
from protocol.hostlist import fold

PAGE_SIZE = 200


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the users page. Raises PageError."""
    if not page.viewer.is_administrator:
        raise PageError(404, "Only operators can see the users of this cluster")
    try:
        listing = Users(page.site.system).list()
    except CallRefusedError as error:
        raise PageError(404, "This cluster has no list of users", str(error)) from None
    users = [user for user in listing["users"] if user["uids"] or user["state"] != "found"]
    offset = page.list_offset(len(users), PAGE_SIZE)
    return {
        "rows": [
            (user, fold(user["uids"]), fold([host for host in listing["hosts"] if host not in user["uids"]]))
            for user in users[offset : offset + PAGE_SIZE]
        ],
        "offset": offset,
        "per_page": PAGE_SIZE,
        "total": len(users),
    }
