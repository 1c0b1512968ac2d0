"""Each field of `Published` is written by one module."""

import ast
from collections import defaultdict
from pathlib import Path

import actors
import flurm
from flurm.controller.published import Published

MUTATORS = {"add", "append", "clear", "discard", "extend", "pop", "popitem", "remove", "setdefault", "update"}
CREATED_ONCE = {"job_counts", "written"}
"""Objects that are never replaced, and that change only through their own methods or their one owner."""
SHARED_TABLES = {"contacts"}
"""Whichever connection reaches a federation sibling first creates its entry."""


def field_of(node):
    """Return the field of `Published` that an expression such as `env.published.loads[name]` refers to, if any."""
    if isinstance(node, ast.Subscript):
        return field_of(node.value)
    return node.attr if isinstance(node, ast.Attribute) and ast.unparse(node.value).endswith("published") else None


def written_fields(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
            yield field_of(node)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in MUTATORS:
            yield field_of(node.func.value)


def test_assignments_deletions_and_mutating_calls_count_as_writes():
    source = "x.published.a = published.b[0] = 1; del self._published.c[0]; published.d.pop(0); y = published.e.get(0)"
    assert set(written_fields(source)) - {None} == set("abcd")


def test_every_field_has_one_writer():
    writers = defaultdict(set)
    for path in (path for package in (actors, flurm) for path in Path(package.__file__).parent.rglob("*.py")):
        if "published" in (source := path.read_text()) and "simulation" not in path.parts:
            for field in written_fields(source):
                writers[field].add(path.name)
    fields = Published.__annotations__.keys() - SHARED_TABLES
    assert {field: writers[field] for field in fields if len(writers[field]) != (field not in CREATED_ONCE)} == {}
