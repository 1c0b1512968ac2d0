"""The code excerpts, test names and rules in docs/internals/contributing.md match the repository."""

import graphlib
import importlib
import pkgutil
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import grimp
import pytest

from tests.support.faults import supervision_tree

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/internals/contributing.md").read_text()


def iter_code_excerpts() -> Iterator[tuple[str, str]]:
    """Yield (source file, line) for each line of Python code quoted on the page."""
    for block in re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL):
        file = ""
        for line in block.splitlines():
            if line.startswith("# "):
                file = line.removeprefix("# ").partition(":")[0]
            else:
                yield file, line.strip()


@pytest.mark.parametrize(("file", "line"), list(iter_code_excerpts()))
def test_quoted_code_exists_in_source_file(file, line):
    assert line in {source_line.strip() for source_line in (ROOT / file).read_text().splitlines()}


def test_cited_tests_exist():
    cited = set(re.findall(r"`(test_\w+)`", PAGE))
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    assert len(cited) > 10
    assert {name for name in cited if f"def {name}(" not in sources} == set()


def test_cited_files_exist():
    cited = set(re.findall(r"`((?:flurm|protocol|actors|supervisors|tests)/[\w/.]+)`", PAGE))
    assert {name for name in cited if not (ROOT / name).exists()} == set()


def test_source_paths_in_the_internals_pages_exist() -> None:
    pages = [*ROOT.glob("docs/internals/*.md"), *ROOT.glob("docs/decisions/*.md")]
    text = "".join(page.read_text() for page in pages)
    cited = set(re.findall(r"`((?:flurm|protocol|actors|supervisors|specs|tests)/[\w/.]+)`", text))
    assert cited and {name for name in cited if not (ROOT / name).exists()} == set()


def test_the_navigation_lists_every_decision() -> None:
    listed = re.findall(r"decisions/(\d{3}-.*)", (ROOT / "docs/tools/mkdocs.yml").read_text())
    assert listed == sorted(page.name for page in ROOT.glob("docs/decisions/[0-9]*.md"))


def test_the_diagram_shows_the_declared_children_of_each_supervisor() -> None:
    """Unlike the comparison with a running controller, this covers children that exist only during a connection."""
    documented = supervision_tree.DIAGRAM_CHILDREN
    specs = {name: importlib.import_module(f"supervisors.{name}").SPEC for name in documented}
    assert documented == {name: [child.id for child in spec.children] for name, spec in specs.items()}


def test_every_subpackage_belongs_to_an_import_layer():
    contract, *_ = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layered = set(re.findall(r"flurm\.(\w+)", " ".join(contract["layers"])))
    assert {module.name for module in pkgutil.iter_modules([str(ROOT / "flurm")])} == layered


def test_no_import_cycles_between_modules():
    """Type-only and function-level imports count too. The layer contract only checks packages."""
    graph = grimp.build_graph("flurm", "protocol", "actors", "supervisors", cache_dir=None)
    modules = graph.modules - {"flurm"}  # It imports the API for type checkers.
    imported = {module: graph.find_modules_directly_imported_by(module) & modules - {module} for module in modules}
    assert len(list(graphlib.TopologicalSorter(imported).static_order())) == len(modules)
