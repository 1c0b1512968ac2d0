"""The names and parameters that programs may use in an earlier release.

As a script, this runs under that release and prints its interface as JSON. The module names below are therefore the
old ones. `missing_from_current_code` checks the result against the running code.
"""

import ast
import functools
import importlib
import inspect
import json
import re
import sys
from pathlib import Path

import flurm

PACKAGES = ("flurm", "protocol", "actors", "supervisors")
PUBLIC_MODULES = {
    "actors": "acceptor environment job_manager net.agent published tracer",
    "flurm": "aio application nesting node.daemon os_errors raft.server testing.plugin threads",
    "flurm.api": "cluster connecting errors handle records",
    "flurm.calls": "pickling worker",
    "flurm.cli": "flurmd main slurmctld slurmd slurmdbd",
    "flurm.core": "job_records node_records records",
    "flurm.otp": "debug gen_statem runtime.sim",
    "flurm.sched": "plan policies",
    "protocol": "codec constants errno persist versions wire",
    "supervisors": "core_sup",
}
"""The modules that documentation, launchers, pickles or the console expose, besides all packages and record modules."""
PRIVATE_STATE = re.compile(
    r"actors\.job_manager:State\.(away|collected_s|configured_version|leases|purged_s|unreachable_backups)"
)
"""Undocumented bookkeeping of the job manager, which belongs to the actors in `actors.jobs`."""


def public_modules():
    """Yield the names of the public modules that the running release has."""
    root = Path(flurm.__file__).parents[1]
    listed = {f"{package}.{name}" for package, names in PUBLIC_MODULES.items() for name in names.split()}
    for path in sorted(path for package in PACKAGES for path in (root / package).rglob("*.py")):
        name = ".".join(path.relative_to(root).with_suffix("").parts)
        if name in listed or name.startswith("flurm.core.records.") or path.stem == "__init__":
            yield name.removesuffix(".__init__")


@functools.cache
def parse(module_name):
    return ast.parse(Path(sys.modules[module_name].__file__).read_text())


def is_ours(value):
    return str(getattr(value, "__module__", "")).partition(".")[0] in PACKAGES


def exported_names(module):
    """Return the public names that a module defines or lists in `__all__`, or that a package re-exports."""
    imports = [node for node in ast.walk(parse(module.__name__)) if isinstance(node, ast.Import | ast.ImportFrom)]
    imported = {alias.asname or alias.name for node in imports for alias in node.names}
    reexports = hasattr(module, "__path__") and not hasattr(module, "__all__")
    return {*getattr(module, "__all__", ())} | {
        name
        for name, value in vars(module).items()
        if name[0] != "_" and not inspect.ismodule(value) and (name not in imported or (reexports and is_ours(value)))
    }


@functools.cache
def own_members(cls):
    """Return the public attributes that a class itself defines, including those that it assigns to `self`."""
    names = {*vars(cls), *vars(cls).get("__annotations__", ())}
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
    return [name for name in (*names, *getattr(value, "old_keywords", ())) if name not in ("self", "cls")]


def field_classes(cls):
    """Yield the FLURM classes that the annotations of a record's fields name."""
    for annotation in vars(cls).get("__annotations__", {}).values():
        for path in re.findall(r"[\w.]+", str(annotation)):
            value = sys.modules[cls.__module__]
            for name in path.split(".")[-1:] if path.startswith(PACKAGES) else path.split("."):
                value = getattr(value, name, None)
            if inspect.isclass(value) and is_ours(value):
                yield value


def interface():
    """Map each public `module:name` and `module:Class.member` of the running release to its keyword arguments."""
    modules = [importlib.import_module(name) for name in public_modules()]
    pending = [(module.__name__, name) for module in modules for name in exported_names(module)]
    entries = {}
    while pending:
        module, name = pending.pop()
        if (key := f"{module}:{name}") in entries:
            continue
        value = getattr(sys.modules[module], name)
        entries[key] = keywords(value)
        if is_ours(value) and getattr(value, "__name__", None) in vars(sys.modules[value.__module__]):
            pending.append((value.__module__, value.__name__))
        if inspect.isclass(value) and value.__module__ == module:
            entries |= {f"{key}.{member}": keywords(getattr(value, member, None)) for member in members(value)}
            if not module.startswith("actors.") and module != "flurm.sched.plan":  # Their records are working state.
                pending += [(cls.__module__, cls.__name__) for cls in field_classes(value)]
    return entries


def missing_from_current_code(entries):
    """Yield the names and keyword arguments of an `interface` that the running code lacks."""
    for key, old_keywords in sorted(entries.items()):
        module, _, path = key.partition(":")
        name, _, member = path.partition(".")
        try:
            value = getattr(importlib.import_module(module), name)
        except (ImportError, AttributeError):
            if not member:
                yield key
            continue
        if PRIVATE_STATE.fullmatch(key):
            continue
        if member and member not in members(value):
            yield key
            continue
        accepted = keywords(getattr(value, member, None) if member else value)
        yield from (f"{key}({keyword}=)" for keyword in old_keywords if keyword not in accepted)


if __name__ == "__main__":
    print(json.dumps(interface()))
