"""Checks that every case listed in README.md has a test."""

import re
from pathlib import Path

import pytest

HERE = Path(__file__).parent
PAGE = (HERE / "README.md").read_text()
CASE_LISTS = re.findall(r"[Ii]n `(test_\w+\.py)`:\n((?:`\w+`\s?)+)", PAGE)


def test_the_page_lists_four_suites():
    assert len(CASE_LISTS) == 5 and sum(len(cases.split()) for _, cases in CASE_LISTS) > 150


@pytest.mark.parametrize(("file", "cases"), CASE_LISTS, ids=[file for file, _ in CASE_LISTS])
def test_every_case_on_the_page_has_its_test(file, cases):
    tests = set(re.findall(r"^def test_(\w+)\(", (HERE / file).read_text(), re.MULTILINE))
    assert {case.strip("`") for case in cases.split()} - tests == set()
