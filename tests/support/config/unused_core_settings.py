"""Static analysis that finds settings which are copied into the core and displayed, but never used."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[3]
CONFIGURE_MODULE = ROOT / "flurm/bridge/configure.py"
LOGIC_PATHS = (
    "flurm/core",
    "flurm/sched",
    "flurm/bridge",
    "flurm/app",
    "flurm/controller",
    "flurm/accounting/daemon",
    "flurm/node/daemon",
    "flurm/net/server",
    "actors",
)
COPY_ONLY_PATHS = ("flurm/bridge/configure.py", "flurm/bridge/administration.py")
DISPLAY_PATH = "flurm/bridge/info"
"""In this package, only reads that decide whether something is displayed count as uses."""
USED_BY_CLIENTS = {"bcast_address"}
"""Fields that are only displayed, but that client commands act on."""
RECORD_BY_VARIABLE = {"config": "Config", "partition": "PartitionConfig", "node": "NodeConfig"}


def unused_core_settings() -> set[tuple[str, str]]:
    """Return (record, attribute) for each setting whose field in the core is never used."""
    used = {
        name
        for directory in LOGIC_PATHS
        for path in (ROOT / directory).rglob("*.py")
        for name in _attributes_used(path)
    }
    return {(record, name) for record, name, field in _copied_settings() if field not in used | USED_BY_CLIENTS}


def _copied_settings() -> Iterator[tuple[str, str, str]]:
    """Yield (record, attribute, core field) for each setting that is copied into the core."""
    for node in ast.walk(ast.parse(CONFIGURE_MODULE.read_text())):
        match node:
            case ast.keyword(arg=str(field), value=value):
                for child in ast.walk(value):
                    match child:
                        case ast.Attribute(value=ast.Name(id=name), attr=attribute) if name in RECORD_BY_VARIABLE:
                            yield RECORD_BY_VARIABLE[name], attribute, field
            case ast.DictComp(key=ast.Name(id=name), value=ast.Call(func=ast.Name(id="getattr"))):
                names = (
                    element.value for element in ast.walk(node.generators[0].iter) if isinstance(element, ast.Constant)
                )
                yield from (("PartitionConfig", key, key) for key in names)


def _attributes_used(path: Path) -> Iterator[str]:
    """Yield the names of the attributes that a module uses, other than for copying or display."""
    relative = str(path.relative_to(ROOT))
    tree = ast.parse("" if relative.startswith(COPY_ONLY_PATHS) else path.read_text())
    if relative.startswith(DISPLAY_PATH):
        nodes = [inner for node in ast.walk(tree) if isinstance(node, ast.BoolOp) for inner in ast.walk(node)]
    else:
        nodes = list(ast.walk(tree))
    yield from (node.attr for node in nodes if isinstance(node, ast.Attribute))
