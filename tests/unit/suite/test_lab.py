"""`make lab` covers the README's lab examples and the manual's pages for a GPU lab."""

import re

from tests.support.transcripts import ROOT
from tests.thorough import TESTS


def list_readme_examples():
    """Return the links to the README's sections that show commands on several machines."""
    sections = (ROOT / "README.md").read_text().split("\n## ")
    headings = [section.partition("\n")[0] for section in sections if re.search(r"(?m)^\w+@\w+[#$] ", section)]
    return [f"README.md#{heading.lower().replace(' ', '-')}" for heading in headings]


def list_lab_pages():
    numbered_list = (ROOT / "docs/index.md").read_text().split("**For a GPU lab,**")[1].split("\n\n")[1]
    return [f"docs/{page}" for page in re.findall(r"\]\((.*)\)", numbered_list)]


def list_covered_pages():
    """Return the arguments of all `in_lab` marks."""
    sources = "".join(file.read_text() for file in TESTS.rglob("test_*.py"))
    return {page for marked in re.findall(r"\bin_lab\(([^)]*)\)", sources) for page in re.findall(r'"(.*?)"', marked)}


def test_every_lab_example_and_page_has_a_lab_test():
    examples, pages = list_readme_examples(), list_lab_pages()
    assert examples and pages
    assert {*examples, *pages} - list_covered_pages() == set()


def test_lab_tests_name_existing_pages():
    assert [page for page in list_covered_pages() if not (ROOT / page.partition("#")[0]).exists()] == []
