"""docs/internals/contributing.md shows today's code, names tests that there are, and rules that hold."""

import graphlib
import importlib
import pkgutil
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import grimp
import pytest

from tests.faults import tree

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/internals/contributing.md").read_text()


def excerpts() -> Iterator[tuple[str, str]]:
    """Each line of code on the page, with the file that it is said to be from."""
    for block in re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL):
        file = ""
        for line in block.splitlines():
            if line.startswith("# "):
                file = line.removeprefix("# ").partition(":")[0]
            else:
                yield file, line.strip()


@pytest.mark.parametrize(("file", "line"), list(excerpts()))
def test_an_excerpt_is_a_line_of_the_file(file, line):
    assert line in {each.strip() for each in (ROOT / file).read_text().splitlines()}


def test_the_tests_named_are_there():
    named = set(re.findall(r"`(test_\w+)`", PAGE))
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    assert len(named) > 10
    assert {name for name in named if f"def {name}(" not in sources} == set()


def test_the_files_named_are_there():
    named = set(re.findall(r"`((?:flurm|protocol|actors|supervisors|tests)/[\w/.]+)`", PAGE))
    assert {name for name in named if not (ROOT / name).exists()} == set()


def test_source_paths_in_the_internals_pages_exist() -> None:
    pages = [*ROOT.glob("docs/internals/*.md"), *ROOT.glob("docs/decisions/*.md")]
    text = "".join(page.read_text() for page in pages)
    named = set(re.findall(r"`((?:flurm|protocol|actors|supervisors|specs|tests)/[\w/.]+)`", text))
    assert named and {name for name in named if not (ROOT / name).exists()} == set()


def test_the_index_lists_every_decision() -> None:
    listed = re.findall(r"\]\((\d{3}-.*)\)", (ROOT / "docs/decisions/README.md").read_text())
    assert listed == sorted(page.name for page in ROOT.glob("docs/decisions/[0-9]*.md"))


def test_the_diagram_shows_the_declared_children_of_each_supervisor() -> None:
    """Unlike the comparison with a running controller, this covers children that exist only during a connection."""
    drawn = tree.DRAWN_CHILDREN
    specs = {name: importlib.import_module(f"supervisors.{name}").SPEC for name in drawn}
    assert drawn == {name: [child.id for child in spec.children] for name, spec in specs.items()}


def test_every_part_of_the_package_stands_in_a_layer():
    (contract,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    placed = set(re.findall(r"flurm\.(\w+)", " ".join(contract["layers"])))
    assert {each.name for each in pkgutil.iter_modules([str(ROOT / "flurm")])} == placed


def test_no_files_import_each_other_in_a_circle():
    """Also not for a type alone, or within a function. The layers cannot tell: they know only packages."""
    graph = grimp.build_graph("flurm", "protocol", "actors", "supervisors", cache_dir=None)
    modules = graph.modules - {"flurm"}  # it names the API for type checkers
    imported = {each: graph.find_modules_directly_imported_by(each) & modules - {each} for each in modules}
    assert len(list(graphlib.TopologicalSorter(imported).static_order())) == len(modules)
