"""Which cluster a test gets, with no daemon started."""

import subprocess
import sys

from tests.thorough import thorough_only

CONFTEST = """
import contextlib, pathlib, pytest, flurm.testing, flurm.testing.keeper

@contextlib.contextmanager
def started(cpus=4):
    print(f"<{cpus}")
    if not cpus:
        raise flurm.Error("did not start")
    yield pathlib.Path(f"{cpus}.toml")
    print(f"{cpus}>")

flurm.testing.started, flurm.testing.keeper.emptied = started, lambda _: True
"""
MODULE = """
import pytest

@pytest.fixture(scope="{scope}", params={cpus})
def flurm_cluster_options(request):
    return {{"cpus": request.param}}

def test_it(flurm_cluster, flurm_cluster_options):
    assert flurm_cluster.config.stem == str(flurm_cluster_options["cpus"])
"""


@thorough_only
def test_each_test_gets_the_cluster_of_its_own_options_and_none_is_started_twice(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_a.py").write_text("def test_usual(flurm_cluster): pass")
    (tmp_path / "test_b.py").write_text(MODULE.format(scope="session", cpus=[1, 4]))
    (tmp_path / "test_c.py").write_text(MODULE.format(scope="function", cpus=[0, 0, 1]))
    argv = [sys.executable, "-m", "pytest", "-s", "--tb=no"]
    said = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True).stdout
    assert " 4 passed, 2 errors in" in said, said
    assert [said.count(word) for word in ("<4", "<1", "<0", "4>", "1>")] == [1] * 5


@thorough_only
def test_a_fixture_of_options_that_lacks_its_return_is_named(tmp_path):
    (tmp_path / "conftest.py").write_text(f"{CONFTEST}\n@pytest.fixture\ndef flurm_cluster_options(): pass")
    (tmp_path / "test_a.py").write_text("def test_usual(flurm_cluster): pass")
    said = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True).stdout
    assert "flurm_cluster_options gives None, expected a dict" in said, said
