"""The public API as the manual defines it, which is all that a release from 0.3.0 on promises to keep.

As a module, this records the API of the running release in `tests/data/released`.
"""

import ast
import functools
import importlib
import inspect
import json
import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from pathlib import Path

import flurm.api
from tests.support.transcripts import ROOT

DIRECTORY = ROOT / "tests/data/released"
PAGES = {
    "docs/reference/python-api.md": {"flurm": "", "flurm.aio": "", "flurm.testing": "", "flurm.testing.plugin": ""},
    "docs/internals/actor-runtime.md": {
        "flurm.otp": "", "flurm.otp.debug": "", "flurm.otp.gen_statem": "", "flurm.otp.runtime.sim": "",
    },
    "docs/administration/scheduling.md": {
        "flurm.sched.policies": "Policy Fifo Backfill Fairshare", "flurm.sched.plan": "Plan",
        "flurm.core.records.cluster": "Cluster", "flurm.core.records.jobs": "Job JobSpec Script",
        "flurm.core.records.nodes": "Node Partition",
    },
}  # fmt: skip
"""The modules that each page documents, with any public names that it does not spell out."""


def describe() -> dict[str, list[str]]:
    """Map each public `module:name` and `module:Class.member` to its keyword arguments."""
    entries = {}
    for page, modules in PAGES.items():
        code = re.findall(r"```.*?```|`[^`]+`|^#[^\n]*", (ROOT / page).read_text(), re.S | re.M)
        documented = {"__init__", *re.findall(r"\w+", " ".join(code))}
        for module, names in modules.items():
            entries |= _describe_module(module, names.split(), documented)
    return dict(sorted(entries.items()))


def _describe_module(module_name: str, names: list[str], documented: set[str]) -> Iterator[tuple[str, list[str]]]:
    module = importlib.import_module(module_name)
    defined = {name for name, value in vars(module).items() if getattr(value, "__module__", "") == module_name}
    exported = flurm.api.__all__ if module is flurm else getattr(module, "__all__", defined & documented)
    for name in names or exported:
        value = getattr(module, name)
        yield f"{module_name}:{name}", keywords(value)
        if inspect.isclass(value) and is_ours(value):
            fields = {*getattr(value, "__struct_fields__", ()), *getattr(value, "__dataclass_fields__", ())}
            for member in members(value) & (documented | fields):
                yield f"{module_name}:{name}.{member}", keywords(getattr(value, member, None))


@functools.cache
def parse(module_name):
    return ast.parse(Path(sys.modules[module_name].__file__).read_text())


def is_ours(value):
    return str(getattr(value, "__module__", "")).partition(".")[0] in ("flurm", "protocol")


@functools.cache
def own_members(cls):
    """Return the public attributes that a class itself defines, including those that it assigns to `self`."""
    names = {*vars(cls), *get_annotations(cls, format=Format.STRING)}
    for definition in parse(cls.__module__).body:
        if isinstance(definition, ast.ClassDef) and definition.name == cls.__name__:
            targets = [node for node in ast.walk(definition) if isinstance(getattr(node, "ctx", None), ast.Store)]
            names |= {node.attr for node in targets if re.fullmatch(r"self\.\w+", ast.unparse(node))}
    return {name for name in names if name[0] != "_" or name in ("__init__", "__call__")}


def members(cls):
    return {name for base in cls.__mro__ if is_ours(base) for name in own_members(base)}


def keywords(value):
    """Return the keyword arguments that a FLURM function accepts, or [] for any other value."""
    function = inspect.unwrap(getattr(value, "__func__", value)) if callable(value) else None
    if not inspect.isfunction(function) or not is_ours(function):
        return []
    code = function.__code__
    names = code.co_varnames[code.co_posonlyargcount : code.co_argcount + code.co_kwonlyargcount]
    return [name for name in names if name not in ("self", "cls")]


def missing_from_current_code(entries):
    """Yield the names and keyword arguments of a recorded API that the running code lacks."""
    for key, old_keywords in sorted(entries.items()):
        module, _, path = key.partition(":")
        name, _, member = path.partition(".")
        try:
            value = getattr(importlib.import_module(module), name)
        except ImportError, AttributeError:
            if not member:
                yield key
            continue
        if member and member not in members(value):
            yield key
            continue
        accepted = keywords(getattr(value, member, None) if member else value)
        yield from (f"{key}({keyword}=)" for keyword in old_keywords if keyword not in accepted)


if __name__ == "__main__":
    lines = ",\n".join(f"{json.dumps(key)}: {json.dumps(value)}" for key, value in describe().items())
    (DIRECTORY / f"{flurm.__version__}.json").write_text(f"{{\n{lines}\n}}\n")
