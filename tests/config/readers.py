"""Which settings product code reads, found in its syntax trees: NAME in `config.NAME`, where `config` is a record of
flurm.config by its annotation or by its name.

Modules of flurm.config that only hand settings on (show, render, the loader ...) do not count; those that act by them
(keys, certificates, files that are served ...) do. A property of a record counts where somebody reads it; what the core
is handed, where a rule there looks at it (core_rules.py).
"""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterator
from pathlib import Path

from tests.config.core_rules import ROOT, unruled

CONFIG = ROOT / "flurm/config"
ACTING = (
    "accounting",
    "addresses",
    "auth",
    "burst_buffer",
    "configless",
    "drop_in",
    "membership",
    "mcs",
    "munge_key",
    "nodes",
    "plugstack",
    "power",
    "scheduling",
)
"""Modules of flurm.config that do something by a setting."""
PARTS = ("NodeConfig", "PartitionConfig")
RECORDS = ("Config", "SlurmdConfig", *PARTS)
_BY_NAME = {"config": "Config", "_config": "Config", "slurmd": "SlurmdConfig"}

Read = tuple[str, str]
"""(record, attribute)"""


def outside() -> list[Path]:
    """The product's modules but for flurm.config."""
    found = [each for folder in ("flurm", "actors", "supervisors") for each in (ROOT / folder).rglob("*.py")]
    return [each for each in found if CONFIG not in each.parents]


@functools.cache
def reads() -> frozenset[Read]:
    """Every attribute of a record that product code reads to act by it."""
    found = {each for path in (*outside(), *(CONFIG / f"{name}.py" for name in ACTING)) for each in reads_of(path)}
    inside = dict(_properties())
    while more := {each for name, own in inside.items() if name in found for each in own} - found:
        found |= more
    return frozenset(found - unruled())


@functools.cache
def reads_of(path: Path) -> frozenset[Read]:
    """Every attribute of a record that a module reads."""
    text = path.read_text()
    if not any(name in text for name in (*RECORDS, *_BY_NAME)):
        return frozenset()
    tree = ast.parse(text)
    functions = [each for each in ast.walk(tree) if isinstance(each, ast.FunctionDef)]
    makers = {each.name: found for each in functions if (found := _record_in(each.returns))}
    return frozenset(_inside(tree, {}, makers))


def _properties() -> Iterator[tuple[Read, set[Read]]]:
    """What the methods of the records read of their own record."""
    for name in ("records", "site_settings"):
        for each in ast.parse((CONFIG / f"{name}.py").read_text()).body:
            if isinstance(each, ast.ClassDef):
                record = "Config" if each.name == "SiteSettings" else each.name
                for method in (one for one in each.body if isinstance(one, ast.FunctionDef)):
                    yield (record, method.name), set(_inside(method, {"self": record}, {}))


def _inside(node: ast.AST, known: dict[str, str], makers: dict[str, str]) -> Iterator[Read]:
    """known: name -> record that it is; makers: function -> record that it returns."""
    if isinstance(node, ast.FunctionDef):
        arguments = (*node.args.args, *node.args.kwonlyargs)
        known = known | {each.arg: found for each in arguments if (found := _record_in(each.annotation))}
        for each in ast.walk(node):
            match each:
                case ast.Assign(targets=[ast.Name(id=name)], value=ast.Call(func=ast.Name(id=maker))) if (
                    maker in makers
                ):
                    known[name] = makers[maker]
        yield from _named_in_texts(node, known)
    if isinstance(node, ast.Attribute) and (record := _record_of(node.value, known)):
        yield record, node.attr
    for child in ast.iter_child_nodes(node):
        yield from _inside(child, known, makers)


def _named_in_texts(function: ast.FunctionDef, known: dict[str, str]) -> Iterator[Read]:
    """getattr(partition, name) for name in ("..."): names that are given as texts."""
    every = list(ast.walk(function))
    if any(isinstance(each, ast.Call) and ast.unparse(each.func) == "getattr" for each in every):
        texts = {each.value for each in every if isinstance(each, ast.Constant) and isinstance(each.value, str)}
        yield from ((record, text) for record in known.values() if record in PARTS for text in texts)


def _record_in(annotation: ast.AST | None) -> str | None:
    text = "" if annotation is None else ast.unparse(annotation).strip("'\"").removesuffix(" | None")
    return text.rpartition(".")[2] if text.rpartition(".")[2] in RECORDS else None


def _record_of(node: ast.AST, known: dict[str, str]) -> str | None:
    """What an expression is a record of, as far as names tell."""
    match node:
        case ast.Name(id=name):
            return known.get(name) or _BY_NAME.get(name)
        case ast.Attribute(attr=name):
            return _BY_NAME.get(name)
        case ast.Subscript(slice=ast.Constant(value="config")):
            return "Config"
    return None
