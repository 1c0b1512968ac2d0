"""Rules for the layout of the test suite."""

import re

import pytest

from tests.thorough import TESTS

ROOT = TESTS.parent
PACKAGES = ("tests", "bench", "specs", "docs/tools", "flurm", "actors", "protocol", "supervisors")
IMPORT = re.compile(r"\bfrom (?:tests|\.)[\w.]* import (?:\([^)]*|.*)|\bimport tests\..*")
"""An import from the suite. Matching text instead of syntax also covers scripts that are embedded in strings."""


def imports_test_module(source):
    return any(re.search(r"\btest_", statement) for statement in IMPORT.findall(source))


@pytest.mark.parametrize(
    "template",
    ["import tests.unit.{}", "from tests.unit.{} import a", "from tests.unit import (\n a,\n {})", "from .{} import a"],
)
def test_each_form_of_import_is_detected(template):
    assert imports_test_module(template.format("test_jobs"))
    assert not imports_test_module(template.format("builders"))


def test_no_module_imports_a_test_module():
    files = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    assert [file for file in files if imports_test_module(file.read_text())] == [], "move shared code to tests/support"


def test_test_paths_in_makefile_exist():
    paths = re.findall(r"\btests/[\w./]+", (ROOT / "Makefile").read_text())
    assert paths and [path for path in paths if not (ROOT / path).exists()] == []
