"""The documented supervision tree, and what a supervisor has to restart when one of its processes dies.

It is read from docs/architecture.md, and tests compare a running controller with it: so the page says what is there.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

ROOT = "flurm_sup"
UNNAMED = "flurm_connection_handler"
SESSIONS = ("flurm_accounting_session", "flurm_sibling_line", "flurm_sibling_visit")
"""There are as many as are needed, and they have no names."""

_PAGE = Path(__file__).parents[2] / "docs/architecture.md"
_STRATEGY = re.compile(r"\b(?:simple_)?one_for_(?:one|all)\b|\brest_for_one\b")


def _documented() -> Iterator[tuple[int, str, str, list[str]]]:
    """The depth, name and strategy of each supervisor on the page, and the children on its line; then workers."""
    (block,) = re.findall(rf"^{ROOT} .*?(?=^```)", _PAGE.read_text(), re.MULTILINE | re.DOTALL)
    for line in block.splitlines():
        names, strategy = re.findall(r"flurm_\w+", line), _STRATEGY.search(line)
        depth = (line.index(names[0]) + 1) // 4
        if strategy is None:
            yield from ((depth, name, "", []) for name in names)
        else:
            yield depth, names[0], strategy[0], names[1:]


STRATEGY: dict[str, str] = {}
CHILDREN: dict[str, tuple[str, ...]] = {}
_above: list[str] = []
for _depth, _name, _strategy, _children in _documented():
    del _above[_depth:]
    if _above:
        CHILDREN[_above[-1]] += (_name,)
    if _strategy:
        _above.append(_name)
        STRATEGY[_name] = _strategy
        CHILDREN[_name] = tuple(each for each in _children if each not in (UNNAMED, *SESSIONS))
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
