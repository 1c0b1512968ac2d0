"""Options of `flurm rerun` give the description that a new job with the combined options would have."""

import shlex
from types import SimpleNamespace

import msgspec
import pytest

from flurm.cli.job_commands import parse_job_args, split_variables
from flurm.client.batch_submit import build_submission, wrap_command
from flurm.client.errors import CommandError
from flurm.client.rerun.overrides import apply_overrides
from flurm.client.rerun.submission import Submission
from flurm.config import Config
from protocol.work_directories import ANYWHERE, Note, read_note, with_note


def parse(text):
    return split_variables(parse_job_args(shlex.split(text))[0])[0]


def describe(options):
    return build_submission(
        wrap_command(["true"], is_shell_line=False), parse(options), "", SimpleNamespace(session=None, config=Config())
    )


def fields(job):
    return msgspec.structs.asdict(job) | {name: sorted(getattr(job, name)) for name in ("environment", "spank_job_env")}


@pytest.mark.parametrize(
    ("first", "override", "combined"),
    [
        ("-N2 -c4 --gpus 1 -t 5 -p a --retries 2", "", "-N2 -c4 --gpus 1 -t 5 -p a --retries 2"),
        ("-t 5 -J a --mem 1G", "-t 2h -J b -p big", "-t 2h -J b -p big --mem 1G"),
        ("-n4 -c8", "-c2", "-n4 -c2"),
        ("-N2 --ntasks-per-node 2 -c2", "-N3", "-N3 --ntasks-per-node 2 -c2"),
        ("-N2 --ntasks-per-node 2", "-n3", "-N2 --ntasks-per-node 2 -n3"),
        ("-c2", "-w n[1-2]", "-c2 -w n[1-2]"),
        ("--gres gpu:1", "--gpus 2", "--gpus 2"),
        ("--gpus 2", "--gpus-per-node 1", "--gpus-per-node 1"),
        ("--gpus 2 --mem-per-gpu 1G", "--mem 4G", "--gpus 2 --mem 4G"),
        ("--gpus 2 --mem 1G", "--mem-per-gpu 4G", "--gpus 2 --mem-per-gpu 4G"),
        ("--gpus 2 -c4", "--cpus-per-gpu 3", "--gpus 2 --cpus-per-gpu 3"),
        ("--retries 2 --fence", "--retries 5", "--retries 5 --fence"),
        ("-o /a -e /b", "-o none", "-o none -e /b"),
    ],
)
def test_options_override_the_recorded_ones(first, override, combined):
    apply_overrides(job := describe(first), parse(override))
    assert fields(job) == fields(describe(combined))


@pytest.mark.parametrize(
    ("override", "text"),
    [("--export NONE", "cannot be used"), ("--retries x", "invalid value"), ("-D /", "needs --sync")],
)
def test_unusable_option_is_refused(override, text):
    (job := describe("")).spank_job_env.append(f"_FLURM_CODE={'0' * 64}/")
    with pytest.raises(CommandError, match=text):
        apply_overrides(job, parse(override))


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"description": {"unknown": 1}, "tasks": 0, "max_running": 0}'])
def test_damaged_submission_is_recognized(text):
    with pytest.raises(ValueError, match=r"Expecting value|not the record of a submission"):
        Submission.parse(text)


def test_chdir_lets_a_job_without_a_snapshot_run_anywhere():
    job = describe("--no-sync")
    job.spank_job_env = with_note([], Note(True, host="n1"))
    apply_overrides(job, parse("-D /srv"))
    assert read_note(job.spank_job_env) == ANYWHERE
