"""Of an option that is given twice the last counts, but for those that add up in Slurm."""

import pwd
from types import SimpleNamespace

import pytest
from starlette.datastructures import ImmutableMultiDict

from flurm.client import submitting
from flurm.client.salloc import command as salloc
from flurm.client.sbatch.request import Script
from flurm.client.scrontab.table import jobs_of
from flurm.client.srun.options import in_force
from flurm.client.steps.voice import Voice
from flurm.web.pages import submit
from protocol.constants import MailFlag, MemBind
from tests.client.test_habits import submitted

BEGIN, END, FAIL = MailFlag.JOB_BEGIN, MailFlag.JOB_END, MailFlag.JOB_FAIL
SCRIPT = "#!/bin/sh\n#SBATCH --mail-type=begin\n#SBATCH --mail-type=end\ntrue\n"
TYPED = [("mail_type", "fail"), ("mail_type", "requeue")]
FOUR = BEGIN | END | FAIL | MailFlag.JOB_REQUEUE


@pytest.mark.parametrize(
    ("typed", "kinds"),
    [("", BEGIN | END), ("fail requeue", FOUR), ("None", 0), ("fail none", 0), ("none fail", BEGIN | END | FAIL)],
)
def test_kinds_of_mail_add_up_unless_none_comes_last(tmp_path, typed, kinds):
    (tmp_path / "job").write_text(SCRIPT)
    assert submitted(*(f"--mail-type={each}" for each in typed.split()), f"{tmp_path}/job").mail_type == kinds


def test_they_add_up_for_srun_and_salloc():
    assert in_force(TYPED, {})["mail_type"] == "fail,requeue"
    assert salloc._options_by_part([TYPED], Voice("salloc"))[0]["mail_type"] == "fail,requeue"


def test_they_add_up_in_a_crontab():
    (job,) = jobs_of("#SCRON --mail-type=begin\n#SCRON --mail-type=fail\n@daily true\n", "/")
    assert job.mail_type == BEGIN | FAIL


def test_they_add_up_for_python_and_on_the_page():
    assert submitting.described(Script(SCRIPT, "job", []), TYPED, "", None).mail_type == FOUR
    asker = SimpleNamespace(uid=pwd.getpwall()[0].pw_uid, gid=1)
    assert submit.described(ImmutableMultiDict(script=SCRIPT), asker, 0).mail_type == BEGIN | END


@pytest.mark.parametrize(
    ("typed", "kind"),
    [
        ("local verbose", MemBind.LOCAL | MemBind.VERBOSE),
        ("verbose local", MemBind.LOCAL | MemBind.VERBOSE),
        ("map_mem:0,1 verbose", MemBind.MAP | MemBind.VERBOSE),
        ("local none", MemBind.NONE),
    ],
)
def test_asking_to_be_told_of_a_binding_of_memory_does_not_undo_it(typed, kind):
    assert submitted(*(f"--mem-bind={each}" for each in typed.split()), "--wrap=true").mem_bind_type == kind


@pytest.mark.parametrize(
    ("written", "variable", "field", "value"),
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
def test_of_rivals_in_script_and_variables_slurms_choice_counts(tmp_path, monkeypatch, written, variable, field, value):
    (tmp_path / "job").write_text(f"#!/bin/sh\n#SBATCH {written}\ntrue\n")
    if variable:
        monkeypatch.setenv(variable, "1")
    assert getattr(submitted(f"{tmp_path}/job"), field) == value


@pytest.mark.parametrize(
    ("written", "typed", "sent"),
    [
        ("-F nodes", "-wn1", {"req_nodes": "n1"}),
        ("-w n1", "-Fnodes", {"req_nodes": "n3"}),
        ("--thread-spec=1", "--core-spec=2", {"core_spec": 2}),
        ("-B 1:1", "--cores-per-socket=2", {"cores_per_socket": 2, "num_tasks": 2}),
        ("--cores-per-socket=2", "-B1:1", {"cores_per_socket": 1, "num_tasks": 1}),
        ("--gpus-per-node=2", "--gres=gpu:1", {"tres_per_node": "gres:gpu:2,gres:gpu:1"}),
    ],
)
def test_what_is_typed_counts_before_what_a_script_says_in_other_words(tmp_path, monkeypatch, written, typed, sent):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "nodes").write_text("n3\n")
    (tmp_path / "job").write_text(f"#!/bin/sh\n#SBATCH {written}\ntrue\n")
    job = submitted(typed, "job")
    assert {field: getattr(job, field) for field in sent} == sent
