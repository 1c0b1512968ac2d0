"""Tests of which cluster the `flurm_cluster` fixture provides, without starting daemons."""

import subprocess
import sys

from tests.thorough import thorough_only

CONFTEST = """
import contextlib, pathlib, pytest, flurm.testing, flurm.testing.launcher

@contextlib.contextmanager
def started(cpus=4):
    print(f"<{cpus}")
    if not cpus:
        raise flurm.Error("did not start")
    yield pathlib.Path(f"{cpus}.toml")
    print(f"{cpus}>")

flurm.testing.run_cluster, flurm.testing.launcher.cancel_all_and_wait = started, lambda _: True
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
def test_one_cluster_is_started_per_distinct_options(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_a.py").write_text("def test_usual(flurm_cluster): pass")
    (tmp_path / "test_b.py").write_text(MODULE.format(scope="session", cpus=[1, 4]))
    (tmp_path / "test_c.py").write_text(MODULE.format(scope="function", cpus=[0, 0, 1]))
    argv = [sys.executable, "-m", "pytest", "-s", "--tb=no"]
    output = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True).stdout
    assert " 4 passed, 2 errors in" in output, output
    assert [output.count(marker) for marker in ("<4", "<1", "<0", "4>", "1>")] == [1] * 5


@thorough_only
def test_options_fixture_returning_none_gives_clear_error(tmp_path):
    (tmp_path / "conftest.py").write_text(f"{CONFTEST}\n@pytest.fixture\ndef flurm_cluster_options(): pass")
    (tmp_path / "test_a.py").write_text("def test_usual(flurm_cluster): pass")
    output = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True).stdout
    assert "flurm_cluster_options is None, expected a dict" in output, output


MONKEYPATCH_MODULE = """
import os, pytest

def ours():
    return {name: value for name, value in os.environ.items() if name.startswith(("SLURM_", "FLURM_CONF"))}

BEFORE = ours()

@pytest.fixture
def patched(monkeypatch):
    monkeypatch.setenv("SLURM_CONF", "of a fixture")

@pytest.mark.parametrize("name", ["SLURM_CONF", "FLURM_CONF", "SLURM_JOB_ID"])
class TestEach:
    def test_first(self, monkeypatch, flurm_cluster, name):
        monkeypatch.setenv(name, "of a test")

    def test_last(self, flurm_cluster, monkeypatch, name):
        monkeypatch.setenv(name, "of a test")

    def test_by_a_fixture(self, patched, flurm_cluster, monkeypatch, name):
        monkeypatch.delenv(name, raising=False)

    def test_undone(self, monkeypatch, flurm_cluster, name):
        monkeypatch.setenv(name, "of a test")
        monkeypatch.undo()
        assert os.environ["FLURM_CONF"] == "4.toml"

def test_all_is_as_before():
    assert ours() == BEFORE

@pytest.fixture(scope="module")
def lasting():
    os.environ["SLURM_LASTING"] = "of the module"

def test_beside_a_fixture_that_outlasts_it(monkeypatch, flurm_cluster, lasting):
    pass

def test_what_that_has_set_stays(lasting):
    assert ours() == BEFORE | {"SLURM_LASTING": "of the module"}
"""


@thorough_only
def test_monkeypatched_variables_are_restored_to_pre_cluster_values(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_a.py").write_text(MONKEYPATCH_MODULE)
    argv, variables = [sys.executable, "-m", "pytest"], {"SLURM_CONF": "of the site", "SLURM_JOB_ID": "77"}
    output = subprocess.run(argv, cwd=tmp_path, env=variables, capture_output=True, text=True).stdout
    assert " 15 passed in" in output, output
