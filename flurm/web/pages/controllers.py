"""The controllers page, which shows operators the Raft role, lag and release of each controller.

Only the leader tracks replication progress, so the page asks each controller for its applied index instead.
"""

from typing import Any, NamedTuple

import anyio.to_thread

from flurm.console.consensus import member_role
from flurm.console.fleet import ControllerInfo, Fleet
from flurm.controller.environment import ControllerSystem
from flurm.web.pages.request import PageRequest

ALWAYS_REFRESH = True
TTL_S = 2.0


class ControllerRow(NamedTuple):
    """A controller, and how many committed log entries it has yet to apply. `info` is None if it did not answer."""

    name: str
    role: str
    info: ControllerInfo | None
    lag: int


async def gather(page: PageRequest) -> None:
    """Query the controllers if the user is an operator. All open pages share one query."""
    site = page.site
    if page.viewer.is_administrator:
        page.gathered["rows"] = await site.controllers.get(
            "rows", lambda _: anyio.to_thread.run_sync(_query_controllers, site.system), TTL_S, max_wait_s=TTL_S
        )


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the controllers page."""
    return {"rows": page.gathered.get("rows") or [], "status": page.site.system.env.published.consensus}


def _query_controllers(system: ControllerSystem) -> list[ControllerRow]:
    if (status := system.env.published.consensus) is None:
        return []
    answers = Fleet(system).about_all(sorted(status.configuration.members))
    newest = max(status.commit_index, status.known_commit, *(info.applied_index for info in answers.values() if info))
    return [
        ControllerRow(name, member_role(name, status), info, newest - info.applied_index if info else 0)
        for name, info in answers.items()
    ]
