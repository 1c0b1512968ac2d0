"""Tests for the division of the thorough suite into parts, and for its command line."""

import re
import shutil
import subprocess
import sys
from unittest import mock

import pytest

from tests.support.xdist_scheduler import BATCH_SIZES, SlowFilesFirstScheduling
from tests.thorough import ENV_VAR, PARTS, TESTS, find_part, list_part_files, thorough_only


def run_module(*args, cwd=TESTS.parent):
    return subprocess.run([sys.executable, "-m", *args], cwd=cwd, capture_output=True, text=True, check=False)


def run_suite(directory, file, source, *args):
    """Run pytest on a suite that has this suite's configuration and one test file."""
    (directory / "tests" / file).parent.mkdir(parents=True)
    for name in ("__init__.py", "conftest.py", "thorough.py"):
        shutil.copy(TESTS / name, directory / "tests")
    shutil.copy(TESTS.parent / "pyproject.toml", directory)
    (directory / "tests/support").symlink_to(TESTS / "support")
    (directory / "tests" / file).write_text(source)
    return run_module("pytest", "--verbosity=-1", "-p", "no:cacheprovider", *args, "tests", cwd=directory)


def collect(directory, file, source):
    return run_suite(directory, file, source, "--collect-only")


@thorough_only
def test_unmarked_old_machine_versions_and_deprecation_warnings_fail(tmp_path):
    source = """
import warnings, pytest
from tests.support.core.world import Cluster, World
@pytest.fixture
def old_world(): return World(begin=Cluster())
def test_newest(): World().start()
@pytest.mark.old_machine_version
def test_marked(old_world): pass
def test_old_rule(old_world): pass
def test_deprecated(): warnings.warn("gone soon", DeprecationWarning)
"""
    output = run_suite(tmp_path, "unit/core/test_new.py", source).stdout
    assert re.findall(r"FAILED \S+::(\w+)", output) == ["test_old_rule", "test_deprecated"]
    assert "ran at machine version 1" in output


def test_slow_tests_and_inapplicable_parameters_are_deselected(tmp_path, monkeypatch):
    monkeypatch.delenv(ENV_VAR, raising=False)
    source = """
from pytest import mark, param
@mark.deselect(when=lambda number: number == 2)
@mark.parametrize("number", [1, 2, param(3, marks=mark.thorough)])
def test_number(number): pass
"""
    output = collect(tmp_path, "unit/core/test_new.py", source).stdout
    assert "test_number[1]" in output and "(2 deselected)" in output


@pytest.mark.parametrize(
    ("thorough", "args", "expected"),
    [("", [], ["quick"]), ("", ["--lab"], ["lab", "both"]), ("1", [], ["quick", "slow", "lab", "both"])],
)
def test_lab_tests_run_in_the_lab_and_in_a_thorough_run(tmp_path, monkeypatch, thorough, args, expected):
    monkeypatch.setenv(ENV_VAR, thorough)
    source = """
from pytest import mark, param
from tests.thorough import in_lab, thorough_only
@mark.parametrize("kind", [
    "quick",
    param("slow", marks=thorough_only),
    param("lab", marks=in_lab),
    param("both", marks=[thorough_only, in_lab]),
])
def test_kind(kind): pass
"""
    output = run_suite(tmp_path, "unit/core/test_new.py", source, "--collect-only", *args).stdout
    assert re.findall(r"test_kind\[(\w+)\]", output) == expected


@thorough_only
def test_file_without_part_fails_collection(tmp_path):
    result = collect(tmp_path, "test_new.py", "def test_something(): pass\n")
    assert result.returncode == pytest.ExitCode.INTERRUPTED
    assert "tests/test_new.py belongs to no part: add it to PARTS" in result.stdout


def test_every_part_has_existing_paths_and_tests():
    paths = [path for part in PARTS.values() for path in part.paths.split()]
    assert [path for path in paths if not any(TESTS.glob(path if "/" in path else f"*/{path}/test_*.py"))] == []
    assert [name for name in PARTS if not list_part_files(name)] == []


def test_slow_files_are_scheduled_first_in_interleaved_batches():
    assert [name for name in BATCH_SIZES if not (TESTS / name).exists()] == []
    seeds, scenarios, others = (
        [f"tests/{file}::test[{number}]" for number in range(count)]
        for file, count in (
            ("simulation/cluster/test_cluster_simulation.py", 3),
            ("compat/client/test_goldens.py", 31),
            ("unit/core/test_jobs.py", 40),
        )
    )
    tests, worker = [*scenarios, *others, *seeds], mock.Mock(shutting_down=False)
    scheduler = SlowFilesFirstScheduling(mock.Mock(getvalue={"tx": ["popen"]}.get))
    scheduler.add_node(worker)
    scheduler.add_node_collection(worker, tests)
    scheduler.schedule()
    batches = []
    for (batch,), _ in worker.send_runtest_some.call_args_list:  # The list grows during the loop.
        batches.append([tests[index] for index in batch])
        for index in batch:
            scheduler.mark_test_complete(worker, index)
    assert batches == [seeds[:1], scenarios[:30], seeds[1:2], scenarios[30:], seeds[2:], others]


def test_most_specific_path_determines_part():
    assert find_part(TESTS / "integration/faults/test_storage.py") == "faults"
    assert find_part(TESTS / "integration/faults/test_rolling_upgrade.py") == "upgrade"


def test_question_mark_lists_parts():
    result = run_module("tests.thorough", "?")
    assert (result.returncode, [line.split()[0] for line in result.stdout.splitlines()]) == (0, list(PARTS))


def test_unknown_part_error_lists_available_parts():
    result = run_module("tests.thorough", "wires")
    assert (result.returncode, result.stdout) == (2, "")
    assert "'wires'" in result.stderr and all(f"\n{name} " in result.stderr for name in PARTS)


def test_only_one_module_reads_thorough_env_var():
    variable = "FLURM_" + "THOROUGH"
    assert [file.name for file in TESTS.rglob("*.py") if variable in file.read_text()] == ["thorough.py"]
