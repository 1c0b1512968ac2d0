"""The documented supervision tree, and what a supervisor has to restart when one of its processes dies.

It is read from the Mermaid diagram in docs/internals/architecture.md. Tests compare a running controller with it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

ROOT = "flurm_sup"
UNNAMED = "flurm_connection_handler"
SESSIONS = ("flurm_accounting_session", "flurm_sibling_line", "flurm_sibling_visit")
"""There are as many as are needed, and they have no names."""

_PAGE = Path(__file__).parents[2] / "docs/internals/architecture.md"
(_DIAGRAM,) = re.findall(r"^```mermaid\nflowchart LR\n(.*?)^```", _PAGE.read_text(), re.MULTILINE | re.DOTALL)

STRATEGY: dict[str, str] = dict(re.findall(r'(\w+)\(\["\1<br>(\w+)"\]\)', _DIAGRAM))
DRAWN_CHILDREN: dict[str, list[str]] = {name: [] for name in STRATEGY}
"""The children of each supervisor in the diagram, including the templates of dynamic children."""
for _parent, _children in re.findall(r"(\w+) --> (.+)", _DIAGRAM):
    DRAWN_CHILDREN[_parent] += _children.split(" & ")
_NAMED_INSTANCES = {template: [] for template in (UNNAMED, *SESSIONS)} | {
    template: label.split("<br>") for template, label in re.findall(r'(\w+)\["(.+)"\]', _DIAGRAM)
}
CHILDREN = {
    parent: tuple(name for child in children for name in _NAMED_INSTANCES.get(child, [child]))
    for parent, children in DRAWN_CHILDREN.items()
}
PARENT = {child: parent for parent, children in CHILDREN.items() for child in children}
SUPERVISORS = tuple(STRATEGY)
WORKERS = tuple(name for name in PARENT if name not in STRATEGY)


def below(name: str) -> Iterator[str]:
    """A process and everything under it."""
    yield name
    for child in CHILDREN.get(name, ()):
        yield from below(child)


def siblings_restarted(victim: str) -> tuple[str, ...]:
    """The children of the victim's supervisor that are restarted, the victim among them."""
    parent = PARENT[victim]
    children = CHILDREN[parent]
    match STRATEGY[parent]:
        case "one_for_all":
            return children
        case "rest_for_one":
            return children[children.index(victim) :]
    return (victim,)


def restarted(victim: str) -> set[str]:
    """Every process that is another one after the victim has died."""
    return {name for sibling in siblings_restarted(victim) for name in below(sibling)}


class Restarts:
    """The figure that `flurm tree` shows for every process: restarts by its supervisor as that now is."""

    def __init__(self) -> None:
        self.count = dict.fromkeys((ROOT, *PARENT), 0)

    def killed(self, victim: str) -> None:
        """Note a death: who is restarted counts one more, who is below is new to a new supervisor."""
        for sibling in siblings_restarted(victim):
            self.count[sibling] += 1
            for name in below(sibling):
                if name != sibling:
                    self.count[name] = 0
