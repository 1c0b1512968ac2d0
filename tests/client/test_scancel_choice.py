"""Which jobs scancel takes to be meant."""

import os

import pytest

from flurm.client.errors import CommandError
from flurm.client.scancel import command as scancel
from protocol.constants import NO_VAL, JobState, ShowFlag
from protocol.messages import JobInfo, JobInfoResponse, UserJobsRequest
from tests.client.test_sbatch import Submissions

LISTED = [
    JobInfo(job_id=7, array_job_id=7, array_task_id=NO_VAL, array_task_str="0xFC", job_state=JobState.PENDING),
    JobInfo(job_id=8, array_job_id=7, array_task_id=1, job_state=JobState.RUNNING),
]


class Listing(Submissions):
    def fetch(self, expected, msg_type, record=None, version=0):
        self.kept.append(record)
        return JobInfoResponse(jobs=LISTED) if expected is JobInfoResponse else expected()


def cancelled(*words):
    controller = Listing()
    assert scancel.run(list(words), lambda: controller) == 0
    return controller.kept[-1].jobs_array


@pytest.mark.parametrize(
    ("state", "named", "meant"),
    [("PD", "7_3", "7_3"), ("PD", "7_[1-4]", "7_[2-4]"), ("PD", "7_*", "7_[2-7]"), ("R", "7_[1-4]", "7_1")],
)
def test_tasks_are_named_beside_a_filter(state, named, meant):
    assert cancelled("-t", state, named) == [meant]


@pytest.mark.parametrize(
    "words", [[""], [","], ["-t", ""], ["-u", ""], ["-w", ""], ["-s", "0"], ["-M", ""], ["--sibling="]], ids=str
)
def test_what_an_unset_variable_leaves_does_not_mean_all_jobs(words):
    with pytest.raises(CommandError):
        cancelled("-p", "debug", *words)


def test_variables_stand_for_options_that_are_not_typed(monkeypatch):
    monkeypatch.setenv("SCANCEL_STATE", "PENDING")
    monkeypatch.setenv("SCANCEL_INTERACTIVE", "false")
    assert (cancelled("7"), cancelled("-t", "R", "7")) == (["7_[2-7]"], ["7_1"])


def test_of_me_and_a_user_the_last_counts():
    assert scancel.understand(["--me", "-u", "daemon"]).options["user"] == "1"
    assert scancel.understand(["-u", "daemon", "--me"]).options["user"] == str(os.getuid())


def test_accounts_and_qos_may_be_named_in_capitals(monkeypatch):
    monkeypatch.setattr(LISTED[1], "account", "lab")
    monkeypatch.setattr(LISTED[1], "qos", "normal")
    assert cancelled("-A", "LAB", "-q", "Normal") == ["7_1"]


def test_a_wckey_is_also_that_of_jobs_which_have_it_by_default(monkeypatch):
    monkeypatch.setattr(LISTED[1], "wckey", "*key")
    assert cancelled("--wckey=key") == cancelled("--wckey=*key") == ["7_1"]


def test_nodes_are_named_in_a_file(monkeypatch, tmp_path):
    monkeypatch.setattr(LISTED[1], "nodes", "n2")
    (tmp_path / "nodes").write_text("n1\nn2\n")
    assert cancelled("-w", str(tmp_path / "nodes")) == ["7_1"]


@pytest.mark.parametrize("name", ["name", "partition", "account", "qos", "wckey"])
def test_an_empty_variable_narrows_the_choice_as_its_empty_option_does(monkeypatch, name):
    monkeypatch.setenv(f"SCANCEL_{name.upper()}", "")
    assert scancel.understand(["--me"]) == scancel.understand(["--me", f"--{name}="])


@pytest.mark.parametrize("name", ["SCANCEL_USER", "SCANCEL_STATE"])
def test_an_empty_variable_does_not_mean_every_user_or_state(monkeypatch, name):
    monkeypatch.setenv(name, "")
    with pytest.raises(CommandError):
        cancelled("-p", "debug")


@pytest.mark.parametrize("value", ["n", "off"])
def test_a_variable_that_says_no_leaves_its_switch_off(monkeypatch, value):
    monkeypatch.setenv("SCANCEL_FULL", value)
    assert not scancel.understand(["7"]).flags


@pytest.mark.parametrize(("words", "told"), [([], ["7"]), (["--ctld"], ["7_[2-7]", "7_1"])])
def test_with_ctld_each_record_of_an_array_is_announced(capsys, words, told):
    assert scancel.run([*words, "-v", "7"], Listing) == 0
    assert capsys.readouterr().err.splitlines() == [f"scancel: Terminating job {each}" for each in told]


def test_the_jobs_of_others_are_not_fetched_to_cancel_those_of_one_user():
    controller = Listing()
    assert scancel.run(["-u", "0"], lambda: controller) == 0
    assert UserJobsRequest(0, int(ShowFlag.ALL | ShowFlag.LOCAL)) in controller.kept


@pytest.mark.parametrize("field", ["account", "qos"])
def test_names_that_differ_in_a_capital_beyond_z_are_two(monkeypatch, field):
    listed = [JobInfo(job_id=n, array_task_id=NO_VAL, **{field: name}) for n, name in enumerate(["Øko", "øko"], 1)]
    monkeypatch.setitem(globals(), "LISTED", listed)
    assert (cancelled(f"--{field}=ØKO"), cancelled(f"--{field}=øko")) == (["1"], ["2"])


@pytest.mark.parametrize(("target", "named"), [("7_1", "job_id=7_1"), ("7_1.3", "step_id=7_1.3")])
def test_the_question_names_what_would_be_cancelled(monkeypatch, target, named):
    asked = []
    monkeypatch.setattr("builtins.input", lambda prompt: asked.append(prompt.split()[1]) or "n")
    scancel.run(["-i", target], Listing)
    assert asked == [named]


def test_an_id_that_squeue_has_cut_off_is_refused_as_it_was_typed():
    with pytest.raises(CommandError, match=r"Invalid job id 7_\[1,3,8$"):
        cancelled("5,7_[1,3,8")
