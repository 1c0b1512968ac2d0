"""Parameters outlast `job_retention`, and values that were taken from the submitter's shell do not."""

import json
import os
import shlex
from types import SimpleNamespace

import pytest

from flurm.cli.job_commands import name_variables, parse_job_args, split_variables
from flurm.client import job_variables
from flurm.client.batch_submit import build_submission, wrap_command
from flurm.client.errors import CommandError
from flurm.client.rerun.submission import Submission
from flurm.config.records import Config
from flurm.trees import live
from flurm.trees.messages import Read
from flurm.unpacking import submission_files
from protocol.job_directory import OWN_NAMES, SUBMISSION_NAME
from protocol.job_variables import parse_environment, without_shell_values
from tests.support.code_snapshots import write_tree

SECRET = "s3cr3t-4711"
ALL_OPTIONS = (
    "-N2 -n4 -c2 --ntasks-per-node 2 --ntasks-per-core 1 --ntasks-per-socket 1 --threads-per-core 1 -d singleton",
    "--gpus 2 --mem-per-gpu 1G --cpus-per-gpu 2 --gpu-bind closest --gpu-freq low --acctg-freq task=1",
    "--gpus-per-node 1 --hint nomultithread --mem-bind local,sort --cpu-freq low --profile task --open-mode append",
    "-n2 --gpus-per-task 1 -m plane=2 --export NONE --propagate=STACK --oom-kill-step=1",
    "-n2 -m arbitrary -w a,b --tres-per-task gres/gpu:1 --tres-bind gres/gpu:closest --container /bundle",
)


@pytest.fixture(autouse=True)
def shell(monkeypatch):
    for name in list(os.environ):
        monkeypatch.delenv(name)
    for name in ("TOKEN", "UNRELATED", "SLURM_JWT"):
        monkeypatch.setenv(name, SECRET)


def describe(options):
    given, variables = split_variables(parsed := parse_job_args(shlex.split(options))[0])
    line = f"flurm submit {shlex.join(shlex.split(options))} true"
    job = build_submission(
        wrap_command(["true"], is_shell_line=False), given, line, SimpleNamespace(session=None, config=Config())
    )
    return job, variables, name_variables(parsed)


def submit(options):
    job, variables, names = describe(options)
    job_variables.set_explicit_variables(job, variables, names)
    return job


def submit_as_0_4_0(options):
    job, variables, _ = describe(options)
    inherited = [item for item in job.environment if item.partition("=")[0] not in variables]
    job.environment = [*inherited, *(f"{name}={value}" for name, value in variables.items())]
    return job


def encode(job):
    fields = {name: getattr(job, name) for name in ("environment", "spank_job_env", "submit_line", "script")}
    return json.dumps({"description": fields, "tasks": 0, "max_running": 0}).encode()


def rerun(job, *, is_remote_login=False):
    """Return the variables of a rerun after `job_retention`."""
    lasting = without_shell_values(encode(job))
    assert SECRET.encode() not in lasting
    request = (submission := Submission.parse(lasting)).build_request([])
    required = job_variables.read_explicit_names(request).required
    job_variables.supply_expired_variables(request, submission.shell_names, required, is_remote_login=is_remote_login)
    return parse_environment(request.environment)


@pytest.mark.parametrize("submitter", [submit, submit_as_0_4_0])
@pytest.mark.parametrize(
    ("options", "value"),
    [
        ("--env TOKEN --env LR=0.1", "0.1"),
        ("--env=LR= --env=TOKEN", ""),
        ('--env "LR=it\'s a,b" --env TOKEN', "it's a,b"),
        ("--export ALL,LR=0.1,TOKEN", "0.1"),
    ],
)
def test_parameters_stay_and_the_values_of_the_shell_come_from_the_caller(submitter, options, value, monkeypatch):
    job = submitter(options)
    monkeypatch.setenv("LR", "of the caller")
    monkeypatch.setenv("TOKEN", "new")
    monkeypatch.delenv("UNRELATED")
    variables = rerun(job)
    assert (variables["LR"], variables["TOKEN"], variables.get("UNRELATED")) == (value, "new", None)
    monkeypatch.delenv("TOKEN")
    with pytest.raises(CommandError, match=r"took TOKEN from the shell.*--env TOKEN=VALUE"):
        rerun(job)


@pytest.mark.parametrize("options", ALL_OPTIONS)
def test_every_variable_that_an_option_sets_stays(options, monkeypatch):
    for name in list(os.environ):
        monkeypatch.delenv(name)
    assert rerun(job := submit(options)) == parse_environment(job.environment)


def test_laptop_supplies_only_what_was_asked_for():
    variables = rerun(submit("--env TOKEN"), is_remote_login=True)
    assert (variables["TOKEN"], variables["SLURM_GET_USER_ENV"], variables.get("UNRELATED")) == (SECRET, "1", None)


def test_parameter_that_0_4_0_cut_out_of_the_command_is_asked_for():
    job = submit_as_0_4_0("--env LR=0.1")
    job.submit_line = "flurm sweep --grid a=1,2 [...] true"
    with pytest.raises(CommandError, match="--env LR=VALUE"):
        rerun(job)


def test_python_env_of_0_4_0_stays():
    job = submit_as_0_4_0("--env LR=0.1")
    job.submit_line = "flurm.submit true"
    assert rerun(job)["LR"] == "0.1"


def test_python_env_is_a_parameter_unless_the_process_has_the_same_value():
    assert job_variables.classify_python_env({"LR": "0.1", "TOKEN": SECRET}) == ({"LR"}, {"TOKEN"})
    assert job_variables.classify_python_env(os.environ | {"LR": "0.1"}) == ({"LR"}, set())


def move_out(tmp_path, *directories):
    with (tmp_path / "block").open("w+") as block:
        json.dump([*map(str, directories)], block)
        block.flush()
        submission_files.move_out({}, block.fileno())


def test_file_of_0_4_0_moves_out_of_the_directory_without_its_secrets(tmp_path):
    old = encode(submit_as_0_4_0("--env LR=0.1 --env TOKEN"))
    whole, torn, gone = (tmp_path / f"jobs/job-{number}-abcdef" for number in (1, 2, 3))
    write_tree(whole, {SUBMISSION_NAME: old}), write_tree(torn, {SUBMISSION_NAME: old[:-10]})
    for _ in range(2):
        move_out(tmp_path, whole, torn, gone)
    (kept,) = (path for path in (tmp_path / "jobs").rglob("*") if path.is_file())
    assert kept == submission_files.locate(whole) and not kept.parent.stat().st_mode & 0o077
    assert b"LR=0.1" in kept.read_bytes() and SECRET.encode() not in kept.read_bytes()


def test_file_of_0_4_0_stays_if_the_new_one_cannot_be_private(tmp_path):
    directory = write_tree(tmp_path / "job-1-abcdef", {SUBMISSION_NAME: encode(submit_as_0_4_0(""))})
    submission_files.locate(directory, creates_parent=True).parent.chmod(0o777)
    with pytest.raises(OSError, match="not a private directory"):
        move_out(tmp_path, directory)
    assert (directory / SUBMISSION_NAME).exists()


@pytest.mark.parametrize(("path", "pattern"), [("", SUBMISSION_NAME), ("", ".*"), ("", "a"), ("a", ".flurm-s*")])
def test_file_of_0_4_0_is_not_read_for_any_source(tmp_path, path, pattern):
    write_tree(tmp_path, {SUBMISSION_NAME: SECRET, f"a/{SUBMISSION_NAME}": SECRET})
    assert not live.perform(live.Directory(tmp_path, OWN_NAMES), Read(path, pattern, [], "m", "x")).data
