"""Static analysis that finds the settings which product code reads.

A read is `config.NAME`, where the annotation or name of `config` identifies a flurm.config record. Modules of
flurm.config that only pass settings on, such as the loader and renderer, do not count. Those that act on settings
(keys, certificates, served files) do. A record's property counts if other code reads the property. A setting that is
copied into the core counts if the core uses it (see unused_core_settings.py).
"""

import ast
import functools
from collections.abc import Iterator
from pathlib import Path

from tests.support.config.unused_core_settings import ROOT, unused_core_settings

CONFIG = ROOT / "flurm/config"
CONSUMER_MODULES = (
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
"""The modules of flurm.config that act on settings."""
NESTED_RECORDS = ("NodeConfig", "PartitionConfig")
RECORDS = ("Config", "SlurmdConfig", *NESTED_RECORDS)
_BY_NAME = {"config": "Config", "_config": "Config", "slurmd": "SlurmdConfig"}

SettingRead = tuple[str, str]
"""(record, attribute)"""


def product_modules() -> list[Path]:
    """Return the paths of all product modules outside flurm.config."""
    paths = [path for package in ("flurm", "actors", "supervisors") for path in (ROOT / package).rglob("*.py")]
    return [path for path in paths if CONFIG not in path.parents]


@functools.cache
def all_setting_reads() -> frozenset[SettingRead]:
    """Return every (record, attribute) that product code acts on."""
    result = {
        read
        for path in (*product_modules(), *(CONFIG / f"{name}.py" for name in CONSUMER_MODULES))
        for read in setting_reads_in(path)
    }
    by_property = dict(_property_reads())
    while (
        new_reads := {read for name, property_reads in by_property.items() if name in result for read in property_reads}
        - result
    ):
        result |= new_reads
    return frozenset(result - unused_core_settings())


@functools.cache
def setting_reads_in(path: Path) -> frozenset[SettingRead]:
    """Return every (record, attribute) that one module reads."""
    text = path.read_text()
    if not any(name in text for name in (*RECORDS, *_BY_NAME)):
        return frozenset()
    tree = ast.parse(text)
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
    factories = {node.name: record for node in functions if (record := _record_of_annotation(node.returns))}
    return frozenset(_find_reads(tree, {}, factories))


def _property_reads() -> Iterator[tuple[SettingRead, set[SettingRead]]]:
    """Yield each record method together with the attributes of its own record that it reads."""
    for name in ("records", "site_settings"):
        for node in ast.parse((CONFIG / f"{name}.py").read_text()).body:
            if isinstance(node, ast.ClassDef):
                record = "Config" if node.name == "SiteSettings" else node.name
                for method in (member for member in node.body if isinstance(member, ast.FunctionDef)):
                    yield (record, method.name), set(_find_reads(method, {"self": record}, {}))


def _find_reads(node: ast.AST, variables: dict[str, str], factories: dict[str, str]) -> Iterator[SettingRead]:
    """Yield the reads under an AST node.

    `variables` maps variable names to record types, and `factories` maps function names to the record type they return.
    """
    if isinstance(node, ast.FunctionDef):
        arguments = (*node.args.args, *node.args.kwonlyargs)
        variables = variables | {
            item.arg: annotated for item in arguments if (annotated := _record_of_annotation(item.annotation))
        }
        for item in ast.walk(node):
            match item:
                case ast.Assign(targets=[ast.Name(id=name)], value=ast.Call(func=ast.Name(id=factory))) if (
                    factory in factories
                ):
                    variables[name] = factories[factory]
        yield from _getattr_reads(node, variables)
    if isinstance(node, ast.Attribute) and (record := _record_of(node.value, variables)):
        yield record, node.attr
    for child in ast.iter_child_nodes(node):
        yield from _find_reads(child, variables, factories)


def _getattr_reads(function: ast.FunctionDef, variables: dict[str, str]) -> Iterator[SettingRead]:
    """Yield the possible reads of a function that uses `getattr` with string literals."""
    nodes = list(ast.walk(function))
    if any(isinstance(node, ast.Call) and ast.unparse(node.func) == "getattr" for node in nodes):
        strings = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
        yield from ((record, text) for record in variables.values() if record in NESTED_RECORDS for text in strings)


def _record_of_annotation(annotation: ast.AST | None) -> str | None:
    text = "" if annotation is None else ast.unparse(annotation).strip("'\"").removesuffix(" | None")
    return text.rpartition(".")[2] if text.rpartition(".")[2] in RECORDS else None


def _record_of(node: ast.AST, variables: dict[str, str]) -> str | None:
    """Return the record type of an expression as inferred from names, or None."""
    match node:
        case ast.Name(id=name):
            return variables.get(name) or _BY_NAME.get(name)
        case ast.Attribute(attr=name):
            return _BY_NAME.get(name)
        case ast.Subscript(slice=ast.Constant(value="config")):
            return "Config"
    return None
