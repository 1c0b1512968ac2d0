"""Tests of a task that cannot enter its working directory."""

import pytest

from flurm.calls.worker import SETTINGS_VARIABLE
from flurm.node.stepd.missing_directory import find_fallback


@pytest.fixture
def plan(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # The code under test changes the directory.
    return {
        "job_id": 7, "node": "n2", "home": str(tmp_path), "work_dir": f"{tmp_path}/project", "append": False,
        "programs": {"requires_work_dir": True},
    }  # fmt: skip


def files_of(plan):
    return {"stdin": "input", "stdout": f"{plan['work_dir']}/train.log", "stderr": "/logs/errors"}


def test_script_fails_and_appends_its_error_to_a_file_in_the_home_directory(plan, tmp_path):
    fallback = find_fallback(plan, files_of(plan))
    assert fallback.is_fatal and "--sync" in fallback.message and "--chdir" in fallback.message
    assert fallback.task_plan == {"stdin": "/dev/null", "stdout": f"{tmp_path}/slurm-7.out", "stderr": "/logs/errors"}
    assert fallback.plan["append"] and not (tmp_path / "project").exists()


@pytest.mark.parametrize("is_first_node", [True, False])
def test_only_the_first_node_of_a_step_fails(plan, is_first_node):
    fallback = find_fallback(plan | {"tasks": [], "is_first_node": is_first_node}, files_of(plan))
    assert (fallback.is_fatal, fallback.plan["work_dir"]) == (is_first_node, plan["home"])


def test_other_node_fails_if_the_user_has_no_home_there_either(plan):
    assert find_fallback(plan | {"tasks": [], "is_first_node": False, "home": "/nonexistent"}, files_of(plan)).is_fatal


def test_nothing_changes_if_the_directory_exists(plan, tmp_path):
    (tmp_path / "project").mkdir()
    assert find_fallback(plan, files_of(plan)) is None


def test_nothing_changes_under_a_slurm_conf(plan):
    assert find_fallback(plan | {"programs": {}}, files_of(plan)) is None


def test_worker_of_an_executor_starts_in_the_home_directory_without_a_notice(plan):
    fallback = find_fallback(plan | {"environment": {SETTINGS_VARIABLE: "{}"}}, files_of(plan))
    assert (fallback.is_fatal, fallback.message, fallback.plan["work_dir"]) == (False, "", plan["home"])
