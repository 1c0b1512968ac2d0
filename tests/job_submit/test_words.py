"""What a script says of a change reaches its user, whatever comes of the change."""

import os

import pytest

from flurm.bridge import replies
from flurm.client.any_release import AnyRelease
from flurm.client.connection import configured
from flurm.client.scontrol import command as scontrol
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobArrayError, JobArrayErrors, JobDescription
from protocol.versions import Version
from tests.application.controllers import running

LUA = """
function slurm_job_submit() return slurm.SUCCESS end
function slurm_job_modify(change)
    slurm.log_user("mind your quota")
    return change.comment == "no" and slurm.ESLURM_ACCESS_DENIED or slurm.SUCCESS
end
"""


@pytest.mark.parametrize(("change", "code"), [({"comment": "a"}, 0), ({"partition": "nope"}, "INVALID_PARTITION_NAME")])
def test_what_a_script_says_of_a_change_that_it_lets_pass_is_told(tmp_path, change, code):
    (tmp_path / "job_submit.lua").write_text(LUA)
    (tmp_path / "job_submit.lua").chmod(0o644)
    with running(tmp_path, job_submit_plugins="lua") as controller:
        address, signer = ("127.0.0.1", controller.config.slurmctld_port), controller.system.env.authority.signer

        def ask(msg_type, **fields):
            record = JobDescription(user_id=os.getuid(), group_id=os.getgid(), **fields)
            return rpc.call(address, msg_type, record, version=Version.V24_11, signer=signer).body

        script = {"script": "#!/bin/sh\n", "environment": ["A=1"], "work_dir": "/", "priority": 0}
        job_id = ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, **script).job_id
        answer = ask(MessageType.REQUEST_UPDATE_JOB, job_id_str=str(job_id), **change)
    assert answer.return_code == (code and Errno[f"ESLURM_{code}"])
    assert answer.err_msg == "mind your quota" + "\nInvalid partition name specified" * bool(code)


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        ("update job=1 comment=a", ""),
        ("hold 1", ""),
        ("update job=2_[1-2] comment=a", ""),
        ("update job=1 comment=no", "Access/permission denied for job 1\n"),
        ("update job=1 partition=nope", "Invalid partition name specified for job 1\n"),
    ],
)
def test_our_scontrol_tells_it_too(tmp_path, capsys, line, refusal):
    (tmp_path / "job_submit.lua").write_text(LUA)
    (tmp_path / "job_submit.lua").chmod(0o644)
    with running(tmp_path, job_submit_plugins="lua") as controller:
        for tasks in (None, "1-3"):
            record = JobDescription(
                user_id=os.getuid(), group_id=os.getgid(), script="#!/bin/sh\n", environment=["A=1"], work_dir="/",
                priority=0, array_inx=tasks,
            )  # fmt: skip
            configured(controller.config).ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, record)
        capsys.readouterr()
        status = scontrol.run(line.split(), lambda: AnyRelease(configured(controller.config)))
        told = capsys.readouterr().err
    assert (status, told) == (bool(refusal), f"scontrol: mind your quota\n{refusal}")


def test_it_does_not_stand_in_the_place_of_a_tasks_refusal():
    tasks = [JobArrayError(error_code=0), JobArrayError(error_code=Errno.ESLURM_ALREADY_DONE)]
    _, told = replies.with_words((MessageType.RESPONSE_JOB_ARRAY_ERRORS, JobArrayErrors(job_array=tasks)), "hello")
    assert [each.err_msg for each in told.job_array] == ["hello", None]
