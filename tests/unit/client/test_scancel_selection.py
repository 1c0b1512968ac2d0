"""Selection of jobs by scancel's arguments, filters and environment variables."""

import os

import pytest

from flurm.client.errors import CommandError
from flurm.client.scancel import command as scancel
from protocol.constants import NO_VAL, ShowFlag
from protocol.messages import JobInfo, UserJobsRequest
from tests.support.client.fake_controllers import JOBS, ArrayJobController


def cancelled_ids(*args):
    """Run scancel and return the job IDs in its last request."""
    controller = ArrayJobController()
    assert scancel.run(list(args), lambda: controller) == 0
    return controller.requests[-1].jobs_array


@pytest.mark.parametrize(
    ("state", "target", "expected"),
    [("PD", "7_3", "7_3"), ("PD", "7_[1-4]", "7_[2-4]"), ("PD", "7_*", "7_[2-7]"), ("R", "7_[1-4]", "7_1")],
)
def test_array_task_ids_combine_with_state_filter(state, target, expected):
    assert cancelled_ids("-t", state, target) == [expected]


@pytest.mark.parametrize(
    "args", [[""], [","], ["-t", ""], ["-u", ""], ["-w", ""], ["-s", "0"], ["-M", ""], ["--sibling="]], ids=str
)
def test_empty_argument_does_not_select_all_jobs(args):
    with pytest.raises(CommandError):
        cancelled_ids("-p", "debug", *args)


def test_environment_supplies_options_missing_from_command_line(monkeypatch):
    monkeypatch.setenv("SCANCEL_STATE", "PENDING")
    monkeypatch.setenv("SCANCEL_INTERACTIVE", "false")
    assert (cancelled_ids("7"), cancelled_ids("-t", "R", "7")) == (["7_[2-7]"], ["7_1"])


def test_last_of_me_and_user_wins():
    assert scancel.parse_request(["--me", "-u", "daemon"]).options["user"] == "1"
    assert scancel.parse_request(["-u", "daemon", "--me"]).options["user"] == str(os.getuid())


def test_account_and_qos_filters_ignore_case(monkeypatch):
    monkeypatch.setattr(JOBS[1], "account", "lab")
    monkeypatch.setattr(JOBS[1], "qos", "normal")
    assert cancelled_ids("-A", "LAB", "-q", "Normal") == ["7_1"]


def test_wckey_filter_matches_default_wckey(monkeypatch):
    monkeypatch.setattr(JOBS[1], "wckey", "*key")
    assert cancelled_ids("--wckey=key") == cancelled_ids("--wckey=*key") == ["7_1"]


def test_nodelist_is_read_from_file(monkeypatch, tmp_path):
    monkeypatch.setattr(JOBS[1], "nodes", "n2")
    (tmp_path / "nodes").write_text("n1\nn2\n")
    assert cancelled_ids("-w", str(tmp_path / "nodes")) == ["7_1"]


@pytest.mark.parametrize("name", ["name", "partition", "account", "qos", "wckey"])
def test_empty_variable_filters_like_empty_option(monkeypatch, name):
    monkeypatch.setenv(f"SCANCEL_{name.upper()}", "")
    assert scancel.parse_request(["--me"]) == scancel.parse_request(["--me", f"--{name}="])


@pytest.mark.parametrize("name", ["SCANCEL_USER", "SCANCEL_STATE"])
def test_an_empty_variable_does_not_mean_every_user_or_state(monkeypatch, name):
    monkeypatch.setenv(name, "")
    with pytest.raises(CommandError):
        cancelled_ids("-p", "debug")


@pytest.mark.parametrize("value", ["n", "off"])
def test_false_env_value_does_not_enable_flag(monkeypatch, value):
    monkeypatch.setenv("SCANCEL_FULL", value)
    assert not scancel.parse_request(["7"]).flags


@pytest.mark.parametrize(("args", "expected"), [([], ["7"]), (["--ctld"], ["7_[2-7]", "7_1"])])
def test_verbose_with_ctld_prints_each_array_record(capsys, args, expected):
    assert scancel.run([*args, "-v", "7"], ArrayJobController) == 0
    assert capsys.readouterr().err.splitlines() == [f"scancel: Terminating job {job_id}" for job_id in expected]


def test_user_filter_fetches_only_that_users_jobs():
    controller = ArrayJobController()
    assert scancel.run(["-u", "0"], lambda: controller) == 0
    assert UserJobsRequest(0, int(ShowFlag.ALL | ShowFlag.LOCAL)) in controller.requests


@pytest.mark.parametrize("field", ["account", "qos"])
def test_non_ascii_letters_are_case_sensitive(monkeypatch, field):
    jobs = [JobInfo(job_id=n, array_task_id=NO_VAL, **{field: name}) for n, name in enumerate(["Øko", "øko"], 1)]
    monkeypatch.setattr("tests.support.client.fake_controllers.JOBS", jobs)
    assert (cancelled_ids(f"--{field}=ØKO"), cancelled_ids(f"--{field}=øko")) == (["1"], ["2"])


@pytest.mark.parametrize(("target", "expected"), [("7_1", "job_id=7_1"), ("7_1.3", "step_id=7_1.3")])
def test_interactive_prompt_names_target(monkeypatch, target, expected):
    prompted = []
    monkeypatch.setattr("builtins.input", lambda prompt: prompted.append(prompt.split()[1]) or "n")
    scancel.run(["-i", target], ArrayJobController)
    assert prompted == [expected]


def test_truncated_job_id_is_rejected_verbatim():
    with pytest.raises(CommandError, match=r"Invalid job id 7_\[1,3,8$"):
        cancelled_ids("5,7_[1,3,8")
