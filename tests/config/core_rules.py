"""Which settings end in a field of the core that no rule looks at: handed over by flurm.bridge.configure, shown again,
and that is all."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
HANDING_ON = ROOT / "flurm/bridge/configure.py"
RULES = ("flurm/core", "flurm/sched", "flurm/bridge", "actors")
COPYING = ("flurm/bridge/configure.py", "flurm/bridge/administration.py", "flurm/bridge/importing")
SHOWING = "flurm/bridge/shown"
"""Here only what decides whether something is shown counts."""
FOR_CLIENTS = {"bcast_address"}
"""Shown, so that commands go by it."""
HANDED = {"config": "Config", "partition": "PartitionConfig", "node": "NodeConfig"}


def unruled() -> set[tuple[str, str]]:
    """(record, attribute) of settings whose field in the core no rule looks at."""
    looked_at = {name for folder in RULES for path in (ROOT / folder).rglob("*.py") for name in _looked_at(path)}
    return {(record, name) for record, name, field in _handed_on() if field not in looked_at | FOR_CLIENTS}


def _handed_on() -> Iterator[tuple[str, str, str]]:
    """Record, attribute, and the field of the core that it becomes."""
    for each in ast.walk(ast.parse(HANDING_ON.read_text())):
        match each:
            case ast.keyword(arg=str(field), value=value):
                for part in ast.walk(value):
                    match part:
                        case ast.Attribute(value=ast.Name(id=name), attr=attribute) if name in HANDED:
                            yield HANDED[name], attribute, field
            case ast.DictComp(key=ast.Name(id=name), value=ast.Call(func=ast.Name(id="getattr"))):
                texts = (one.value for one in ast.walk(each.generators[0].iter) if isinstance(one, ast.Constant))
                yield from (("PartitionConfig", text, text) for text in texts)


def _looked_at(path: Path) -> Iterator[str]:
    where = str(path.relative_to(ROOT))
    tree = ast.parse("" if where.startswith(COPYING) else path.read_text())
    if where.startswith(SHOWING):
        parts = [inner for each in ast.walk(tree) if isinstance(each, ast.BoolOp) for inner in ast.walk(each)]
    else:
        parts = list(ast.walk(tree))
    yield from (each.attr for each in parts if isinstance(each, ast.Attribute))
