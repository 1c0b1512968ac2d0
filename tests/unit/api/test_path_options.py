"""Tests of keyword options that take a path."""

from pathlib import Path

import pytest

from flurm.api.options import to_sbatch_options


@pytest.mark.parametrize("kind", [str, Path])
@pytest.mark.parametrize("keyword", ["chdir", "nodefile", "bbf", "container", "nodelist", "exclude"])
def test_tilde_expands_to_home(keyword, kind, monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert to_sbatch_options({keyword: kind("~/file")}) == [(keyword, "/home/ada/file")]


@pytest.mark.parametrize("keyword", ["nodelist", "exclude"])
def test_path_is_a_host_file_and_string_is_a_node_name(keyword):
    assert to_sbatch_options({keyword: Path("./hosts")}) == [(keyword, "./hosts")]
    assert to_sbatch_options({keyword: "hosts"}) == [(keyword, "hosts")]
