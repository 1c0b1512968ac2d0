"""The friendlier option values and messages of `flurm submit`, `flurm queue`, `flurm logs` and the Python API."""

from pathlib import Path

import click
import pytest

from flurm.api.job_description import build_job_description
from flurm.cli import job_commands
from flurm.cli.jobs import submit
from flurm.client import credentials
from flurm.client.connection import ControllerClient
from flurm.client.format_strings import render
from flurm.client.job_fields.schema import FormatContext
from flurm.client.squeue import command as squeue
from flurm.client.value_formats import to_slurm_value
from flurm.config import Config
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL
from protocol.messages import JobInfo

CONTROLLER = ControllerClient([], NoneSigner(0, 0, "here"))


@pytest.fixture(autouse=True)
def _work_dir(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def describe(*words):
    with click.Context(submit.command):
        return job_commands.build_job_description(words, CONTROLLER, allow_array=True)


def test_command_line_and_python_accept_the_same_spellings():
    from_python = build_job_description("true", {"name": "train", "mem": "1.5G", "time": "2h"}, {}, CONTROLLER)
    for job in (describe("--name", "train", "--mem", "1.5G", "--time", "2h", "true"), from_python):
        assert (job.name, job.pn_min_memory, job.time_limit) == ("train", 1536, 120)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (".5t", "524288M"),
        ("0.1G", "103M"),
        ("2GiB", "2048M"),
        ("0.5K", "1M"),
        ("4G", "4G"),
        ("1.5", "1.5"),
        ("GiB", "GiB"),
    ],
)
def test_size_is_rounded_up_to_mib(text, expected):
    assert to_slurm_value("mem_per_gpu", text) == expected


@pytest.mark.parametrize(
    ("words", "mode", "advice"),
    [
        (["--gpus", "1", "train.py", "--lr", "1"], 0o644, "flurm submit --gpus 1 python3? train.py --lr 1$"),
        (["./train.py"], 0o755, "flurm submit python3? ./train.py$"),
        (["train.py > log"], 0o644, "flurm submit 'python3? train.py > log'$"),
        (["job.sh"], 0o644, "flurm submit bash job.sh$"),
    ],
)
def test_file_without_shebang_is_refused_with_the_command_to_use(words, mode, advice):
    for name in ("train.py", "job.sh"):
        Path(name).write_text("print(1)\n")
        Path(name).chmod(mode)
    with pytest.raises(click.ClickException, match=advice):
        describe(*words)


@pytest.mark.parametrize(
    ("word", "text"), [("./a.sh", "true\n"), ("a.py", "#!/bin/python\n"), ("./a.py", "#!/bin/python\n")]
)
def test_file_that_can_run_is_accepted(word, text):
    Path(word).write_text(text)
    Path(word).chmod(0o755)
    assert describe(word).name == Path(word).name


def test_long_name_is_whole_and_widens_other_lines_only_so_far():
    names = "short", "x" * 60
    jobs = [JobInfo(job_id=n, name=name, partition="p", array_task_id=NO_VAL) for n, name in enumerate(names, 1)]
    request = squeue.parse_request([])
    request.is_for_terminal = True
    text = "\n".join(render(*squeue.build_job_table(request, jobs, FormatContext(0)), header=False))
    assert f"p {'short':>40} " in text and f"p {'x' * 60} " in text


def test_missing_cluster_suggests_start_and_login():
    message = credentials._no_credentials_message(Config(), "key", ["socket"])
    assert "`flurm start`" in message and "`flurm login URL`" in message
