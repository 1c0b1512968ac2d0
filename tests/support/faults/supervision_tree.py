"""The documented supervision tree and the restarts expected when one of its processes dies.

The tree is parsed from the Mermaid diagram in docs/internals/architecture.md. Tests compare a running controller with
it.
"""

import re
from collections.abc import Iterator
from pathlib import Path

ROOT = "flurm_sup"
CONNECTION_HANDLER = "flurm_connection_handler"
SESSIONS = ("flurm_accounting_session", "flurm_sibling_line", "flurm_sibling_visit")
"""Unnamed processes that are started on demand."""

_PAGE = Path(__file__).parents[3] / "docs/internals/architecture.md"
(_DIAGRAM,) = re.findall(r"^```mermaid\nflowchart LR\n(.*?)^```", _PAGE.read_text(), re.MULTILINE | re.DOTALL)

STRATEGY: dict[str, str] = dict(re.findall(r'(\w+)\(\["\1<br>(\w+)"\]\)', _DIAGRAM))
DIAGRAM_CHILDREN: dict[str, list[str]] = {name: [] for name in STRATEGY}
"""The children of each supervisor in the diagram, including the templates of dynamic children."""
for _parent, _children in re.findall(r"(\w+) --> (.+)", _DIAGRAM):
    DIAGRAM_CHILDREN[_parent] += _children.split(" & ")
_NAMED_INSTANCES = {template: [] for template in (CONNECTION_HANDLER, *SESSIONS)} | {
    template: label.split("<br>") for template, label in re.findall(r'(\w+)\["(.+)"\]', _DIAGRAM)
}
CHILDREN = {
    parent: tuple(name for child in children for name in _NAMED_INSTANCES.get(child, [child]))
    for parent, children in DIAGRAM_CHILDREN.items()
}
PARENT = {child: parent for parent, children in CHILDREN.items() for child in children}
SUPERVISORS = tuple(STRATEGY)
WORKERS = tuple(name for name in PARENT if name not in STRATEGY)


def walk_subtree(name: str) -> Iterator[str]:
    """Yield a process and all its descendants."""
    yield name
    for child in CHILDREN.get(name, ()):
        yield from walk_subtree(child)


def siblings_restarted(victim: str) -> tuple[str, ...]:
    """Return the children that the victim's supervisor restarts, including the victim."""
    parent = PARENT[victim]
    children = CHILDREN[parent]
    match STRATEGY[parent]:
        case "one_for_all":
            return children
        case "rest_for_one":
            return children[children.index(victim) :]
    return (victim,)


def expected_restarts(victim: str) -> set[str]:
    """Return the names of all processes that are replaced when `victim` dies."""
    return {name for sibling in siblings_restarted(victim) for name in walk_subtree(sibling)}


class RestartCounts:
    """The expected counts in `flurm tree`: restarts of each process by its current supervisor."""

    def __init__(self) -> None:
        self.count = dict.fromkeys((ROOT, *PARENT), 0)

    def record_kill(self, victim: str) -> None:
        """Increment the counts of restarted siblings, and reset their descendants, whose supervisors are new."""
        for sibling in siblings_restarted(victim):
            self.count[sibling] += 1
            for name in walk_subtree(sibling):
                if name != sibling:
                    self.count[name] = 0
