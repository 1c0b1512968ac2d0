"""The processes page, which shows this controller's supervision tree and health."""

from collections.abc import Iterator
from typing import Any

from flurm.web.pages.request import PageRequest

ALWAYS_REFRESH = True


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the supervision tree page: the uptime and a row per actor."""
    system = page.site.system
    return {"processes": list(_walk_tree(system.tree(), 0)), "uptime_s": int(system.env.uptime_s)}


def _walk_tree(processes: list[dict[str, Any]], depth: int) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield (depth, actor) for a supervision tree, in pre-order."""
    for process in processes:
        yield depth, process
        yield from _walk_tree(process["children"], depth + 1)
