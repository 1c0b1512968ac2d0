"""Generator of the Python API reference, from signatures and Google-style docstrings."""

import inspect
import re
import textwrap
from annotationlib import Format
from collections.abc import Iterator
from typing import Any

import flurm
from docs.tools.formatting import code_block, page
from flurm import aio, api, testing
from flurm.testing import plugin
from flurm.testing.temporary_cluster import TemporaryCluster

PAGE = "python-api.md"
_INTRODUCTION = "For an introduction, see the [Python guide](../user-guide/python.md)."
_MAX_SIGNATURE_WIDTH = 80


def render() -> str:
    """Return the page, which covers every public name of `flurm`, `flurm.aio` and `flurm.testing`."""
    sections: dict[str, list[str]] = {"Functions": [], "Classes": [], "Exceptions": []}
    for name in api.__all__:
        value = getattr(api, name)
        kind = "Functions" if inspect.isroutine(value) else "Exceptions" if issubclass(value, Exception) else "Classes"
        # The methods of Cluster are the module's functions, so they are documented only once.
        sections[kind] += _entry(f"flurm.{name}", value, members=value is not api.Cluster)
    blocks = ["# Python API", _INTRODUCTION, *_docstring(flurm)]
    for heading, entries in sections.items():
        blocks += [f"## {heading}", *entries]
    blocks += ["## flurm.aio", *_docstring(aio)]
    for cls in (aio.Cluster, aio.Job):
        blocks += _entry(f"flurm.aio.{cls.__name__}", cls)
    blocks += ["## flurm.testing", *_docstring(testing), *_entry("flurm.testing.cluster", testing.cluster)]
    for method in (TemporaryCluster.fail_node, TemporaryCluster.restore_node):
        blocks += _entry(f"cluster.{method.__name__}", method, level=4)
    for name in ("flurm_cluster", "flurm_cluster_options"):
        blocks += [f"### {name} (pytest fixture)", *_docstring(getattr(plugin, name))]
    return page("the docstrings of the public API", blocks)


def _entry(name: str, value: Any, *, level: int = 3, members: bool = True) -> Iterator[str]:
    yield f"{'#' * level} {name}"
    if inspect.isroutine(value) or value in (api.Cluster, api.Executor, aio.Cluster):
        yield code_block(_signature(name, value), "python")
    if inspect.iscoroutinefunction(value) and hasattr(value, "__wrapped__"):
        original = f"flurm.{value.__qualname__.removeprefix('Cluster.')}"
        yield f"The coroutine version of [`{original}`](#{original.replace('.', '').lower()})."
    else:
        yield from _docstring(value)
    if inspect.isclass(value) and members:
        for attribute, member in vars(value).items():
            if not attribute.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
                yield from _entry(f"{name}.{attribute}", member, level=level + 1)


def _signature(name: str, function: Any) -> str:
    """Format a signature without annotations, which name private aliases. The docstrings describe the types."""
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    signature = inspect.Signature([each.replace(annotation=each.empty) for each in parameters if each.name != "self"])
    prefix = "await " if inspect.iscoroutinefunction(function) else ""
    return textwrap.fill(f"{prefix}{name}{signature}", _MAX_SIGNATURE_WIDTH, subsequent_indent="    ")


def _docstring(value: Any) -> Iterator[str]:
    if not value.__doc__:
        raise ValueError(f"{value!r} is part of the public API but has no docstring")
    text = inspect.cleandoc(value.__doc__)
    description, *sections = re.split(r"(?m)^(Args|Attributes|Returns|Yields|Raises|Example):\n", text)
    yield description.strip()
    for title, indented in zip(sections[::2], sections[1::2], strict=True):
        body = textwrap.dedent(indented).strip()
        if title in ("Returns", "Yields"):
            yield f"**{title}:** {body}"
        else:
            yield f"**{title}:**"
            yield code_block(body, "python") if title == "Example" else re.sub(r"(?m)^(\S+):", r"- `\1`:", body)
