"""Layout of the supervision tree to fit one terminal screen.

Each process has one line. If they do not fit, pools are collapsed first, then branches from the bottom up. Branches
with a restarted or suspended process are collapsed last. A collapsed line shows the totals of its branch.
"""

from collections.abc import Iterator
from typing import Any

from protocol.sizes import format_size

Row = dict[str, Any]
_STATS_FORMAT = "{:>7} {:>8} {:>7} {:>7} {:>9}"
_HEADING = _STATS_FORMAT.format("UP", "RESTARTS", "MAILBOX", "MSG/S", "MEMORY")
_MAX_NAME_WIDTH = 50
_MIN_DESCRIPTION_WIDTH = 20


def render_screen(roots: list[Row], width: int, height: int) -> list[str]:
    """Render a supervision tree as at most `height` lines of `width` characters, with a header.

    Branches are collapsed until it fits.
    """
    branches = [row for root in roots for row in _walk(root) if row["children"]]
    pools = [row for row in branches if row["strategy"] == "simple_one_for_one"]
    order = [*sorted(pools, key=lambda row: -len(row["children"])), *reversed(branches)]
    collapsed: set[int] = set()
    for row in sorted(order, key=_has_problem):
        if len(list(_visible_rows(roots, collapsed))) < height:
            break
        collapsed.add(id(row))
    name_width = max(min(width - len(_HEADING) - 1, _MAX_NAME_WIDTH), 8)
    has_room = width - name_width - len(_HEADING) > _MIN_DESCRIPTION_WIDTH
    heading = f"{_HEADING}  DESCRIPTION" if has_room else _HEADING
    lines = [f"{'PROCESS':{name_width}} {heading}"]
    for prefix, row in _visible_rows(roots, collapsed):
        members = list(_walk(row)) if id(row) in collapsed else [row]
        suffix = f" +{len(members) - 1}" if members[1:] else ""
        if row["status"] != "running":
            suffix += f" {row['status']}"
        name, max_length = prefix + (row["name"] or row["id"]), max(name_width - len(suffix), 1)
        shortened = name if len(name) <= max_length else name[: max_length - 1] + "…"
        description = f"  {row.get('description', '')}".rstrip() if has_room else ""
        lines.append(f"{shortened + suffix:{name_width}} {_format_totals(members)}{description}")
    return [line[:width] for line in lines[:height]]


def format_uptime(seconds: float) -> str:
    """Format a duration in its two largest units, such as 3d04h or 5m07s."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    return f"{days}d{hours:02}h" if days else f"{hours}h{minutes:02}m" if hours else f"{minutes}m{rest:02}s"


def _walk(row: Row) -> Iterator[Row]:
    """Yield an actor of the supervision tree and all its descendants."""
    yield row
    for child in row["children"]:
        yield from _walk(child)


def _has_problem(branch: Row) -> bool:
    """Return whether any actor in a supervision subtree has restarted or is not running."""
    return any(row["restarts"] or row["status"] != "running" for row in _walk(branch))


def _visible_rows(rows: list[Row], collapsed: set[int], parent_prefix: str | None = None) -> Iterator[tuple[str, Row]]:
    """Yield (tree-drawing prefix, row) for each actor outside a collapsed supervision subtree.

    `collapsed` holds the `id()` of each row whose children are hidden.
    """
    for row in rows:
        is_last = row is rows[-1]
        yield ("" if parent_prefix is None else parent_prefix + ("└ " if is_last else "├ ")), row
        if id(row) not in collapsed:
            yield from _visible_rows(
                row["children"], collapsed, "" if parent_prefix is None else parent_prefix + ("  " if is_last else "│ ")
            )


def _format_totals(rows: list[Row]) -> str:
    """Format the first actor's uptime and the summed statistics of all, for `flurm tree --watch`."""
    restarts, mailbox, rate, memory = (
        sum(row[name] for row in rows) for name in ("restarts", "mailbox", "messages_per_s", "memory")
    )
    return _STATS_FORMAT.format(
        format_uptime(rows[0]["uptime_s"]), restarts, mailbox, f"{rate:.1f}", format_size(memory)
    )
