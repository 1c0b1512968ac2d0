"""The last occurrence of a repeated option wins, except for options that accumulate in Slurm."""

import pwd
from types import SimpleNamespace

import pytest
from starlette.datastructures import ImmutableMultiDict

from flurm.client import batch_submit
from flurm.client.salloc import command as salloc
from flurm.client.sbatch.request import Script
from flurm.client.scrontab.parser import parse_crontab
from flurm.client.srun.options import effective_options
from flurm.client.steps.diagnostics import CommandLog
from flurm.config import Config
from flurm.web.pages import submit
from protocol.constants import MailFlag, MemBind
from tests.support.client.fake_controllers import run_sbatch

BEGIN, END, FAIL = MailFlag.JOB_BEGIN, MailFlag.JOB_END, MailFlag.JOB_FAIL
SCRIPT = "#!/bin/sh\n#SBATCH --mail-type=begin\n#SBATCH --mail-type=end\ntrue\n"
MAIL_OPTIONS = [("mail_type", "fail"), ("mail_type", "requeue")]
COMBINED_FLAGS = BEGIN | END | FAIL | MailFlag.JOB_REQUEUE


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ("", BEGIN | END),
        ("fail requeue", COMBINED_FLAGS),
        ("None", 0),
        ("fail none", 0),
        ("none fail", BEGIN | END | FAIL),
    ],
)
def test_mail_types_accumulate_unless_none_is_last(tmp_path, args, expected):
    (tmp_path / "job").write_text(SCRIPT)
    assert run_sbatch(*(f"--mail-type={item}" for item in args.split()), f"{tmp_path}/job").mail_type == expected


def test_mail_types_accumulate_in_srun_and_salloc():
    assert effective_options(MAIL_OPTIONS, {})["mail_type"] == "fail,requeue"
    assert salloc._resolve_component_options([MAIL_OPTIONS], CommandLog("salloc"))[0]["mail_type"] == "fail,requeue"


def test_mail_types_accumulate_in_scrontab():
    (job,) = parse_crontab("#SCRON --mail-type=begin\n#SCRON --mail-type=fail\n@daily true\n", "/")
    assert job.mail_type == BEGIN | FAIL


def test_mail_types_accumulate_in_python_api_and_web_ui():
    job = batch_submit.build_submission(
        Script(SCRIPT, "job", []), MAIL_OPTIONS, "", SimpleNamespace(session=None, config=Config())
    )
    assert job.mail_type == COMBINED_FLAGS
    user = SimpleNamespace(uid=pwd.getpwall()[0].pw_uid, gid=1)
    assert submit.job_from_form(ImmutableMultiDict(script=SCRIPT), user, 0).mail_type == BEGIN | END


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ("local verbose", MemBind.LOCAL | MemBind.VERBOSE),
        ("verbose local", MemBind.LOCAL | MemBind.VERBOSE),
        ("map_mem:0,1 verbose", MemBind.MAP | MemBind.VERBOSE),
        ("local none", MemBind.NONE),
    ],
)
def test_mem_bind_verbose_does_not_reset_binding(args, expected):
    assert run_sbatch(*(f"--mem-bind={item}" for item in args.split()), "--wrap=true").mem_bind_type == expected


@pytest.mark.parametrize(
    ("directives", "variable", "field", "value"),
    [
        ("--requeue --no-requeue", "", "requeue", 0),
        ("--exclusive -s", "", "shared", 1),
        ("--no-requeue --requeue --no-requeue", "", "requeue", 0),
        ("--requeue", "SBATCH_NO_REQUEUE", "requeue", 0),
        ("--no-requeue", "SBATCH_REQUEUE", "requeue", 1),
        ("--mem-per-cpu=50", "SBATCH_MEM_PER_NODE", "pn_min_memory", 1 << 63 | 50),
        ("--mem=50", "SBATCH_MEM_PER_NODE", "pn_min_memory", 1),
    ],
)
def test_conflicts_between_directives_and_environment_resolve_as_in_slurm(
    tmp_path, monkeypatch, directives, variable, field, value
):
    (tmp_path / "job").write_text(f"#!/bin/sh\n#SBATCH {directives}\ntrue\n")
    if variable:
        monkeypatch.setenv(variable, "1")
    assert getattr(run_sbatch(f"{tmp_path}/job"), field) == value


@pytest.mark.parametrize(
    ("directives", "args", "sent"),
    [
        ("-F nodes", "-wn1", {"req_nodes": "n1"}),
        ("-w n1", "-Fnodes", {"req_nodes": "n3"}),
        ("--thread-spec=1", "--core-spec=2", {"core_spec": 2}),
        ("-B 1:1", "--cores-per-socket=2", {"cores_per_socket": 2, "num_tasks": 2}),
        ("--cores-per-socket=2", "-B1:1", {"cores_per_socket": 1, "num_tasks": 1}),
        ("--gpus-per-node=2", "--gres=gpu:1", {"tres_per_node": "gres:gpu:2,gres:gpu:1"}),
    ],
)
def test_command_line_overrides_equivalent_directive(tmp_path, monkeypatch, directives, args, sent):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "nodes").write_text("n3\n")
    (tmp_path / "job").write_text(f"#!/bin/sh\n#SBATCH {directives}\ntrue\n")
    job = run_sbatch(args, "job")
    assert {field: getattr(job, field) for field in sent} == sent
