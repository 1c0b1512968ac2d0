"""Keywords that name a file."""

from pathlib import Path

import pytest

from flurm.api.options import given


@pytest.mark.parametrize("kind", [str, Path])
@pytest.mark.parametrize("keyword", ["chdir", "nodefile", "bbf", "container", "nodelist", "exclude"])
def test_a_tilde_is_the_home(keyword, kind, monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert given({keyword: kind("~/file")}) == [(keyword, "/home/ada/file")]


@pytest.mark.parametrize("keyword", ["nodelist", "exclude"])
def test_a_path_is_a_file_of_nodes_and_a_text_is_a_node(keyword):
    assert given({keyword: Path("./hosts")}) == [(keyword, "./hosts")]
    assert given({keyword: "hosts"}) == [(keyword, "hosts")]
