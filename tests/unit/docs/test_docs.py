"""The generated reference pages match the code, and the site build notices pages that the navigation omits."""

import inspect
from pathlib import Path
from types import ModuleType

import pytest
import yaml

from docs.tools import build_site, reference
from docs.tools.formatting import escape
from flurm import api


@pytest.mark.parametrize("generator", reference.GENERATORS, ids=lambda generator: generator.PAGE)
def test_reference_page_is_up_to_date(generator: ModuleType) -> None:
    committed = (reference.DIRECTORY / generator.PAGE).read_text(encoding="utf-8")
    assert committed.splitlines() == generator.render().splitlines(), "run `make reference`"


def test_every_argument_of_the_public_api_is_documented() -> None:
    methods = [
        method
        for cls in (api.Cluster, api.Executor, api.Job)
        for name, method in inspect.getmembers(cls, inspect.isfunction)
        if not name.startswith("_")
    ]
    undocumented = [
        (function.__qualname__, name)
        for function in (api.Cluster, api.Executor, *methods)
        for name in inspect.signature(function).parameters
        if name != "self" and f"{name}: " not in function.__doc__
    ]
    assert undocumented == []


def test_help_text_is_escaped_outside_code_spans() -> None:
    assert escape("<id> *.out [x] `<id> *`") == r"&lt;id> \*.out \[x] `<id> *`"


def test_navigation_must_match_the_pages(tmp_path: Path) -> None:
    (tmp_path / "index.md").touch()
    (tmp_path / "new.md").touch()
    assert build_site.navigation_errors("nav:\n  - Home: index.md\n  - gone.md\n  # - new.md\n", tmp_path) == [
        "docs/new.md is not in the navigation; add it to docs/tools/mkdocs.yml",
        "docs/gone.md is listed in docs/tools/mkdocs.yml but does not exist",
    ]


def test_each_navigation_entry_names_one_page() -> None:
    """YAML joins an entry with the lines that are indented further, which drops their pages without an error."""
    events = yaml.parse(build_site.CONFIG.read_text(encoding="utf-8"))
    values = [event.value for event in events if isinstance(event, yaml.ScalarEvent)]
    assert [value for value in values if value.count(".md") > 1] == []


def test_changelog_links_point_into_the_site(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "CHANGELOG.md").write_text("[GPUs](docs/user-guide/gpus.md)")
    build_site.copy_pages(tmp_path, tmp_path / "pages")
    assert (tmp_path / "pages/changelog.md").read_text() == "[GPUs](user-guide/gpus.md)"
