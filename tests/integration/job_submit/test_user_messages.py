"""Messages from a job_submit script must reach the user whether or not the update succeeds."""

import os

import pytest

from flurm.bridge import replies
from flurm.client.connection import client_from_config
from flurm.client.scontrol import command as scontrol
from flurm.client.version_negotiation import NegotiatingClient
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import JobArrayError, JobArrayErrors, JobDescription
from protocol.versions import Version
from tests.support.controller.in_process import running_controller

LUA = """
function slurm_job_submit() return slurm.SUCCESS end
function slurm_job_modify(change)
    slurm.log_user("mind your quota")
    return change.comment == "no" and slurm.ESLURM_ACCESS_DENIED or slurm.SUCCESS
end
"""


@pytest.mark.parametrize(("change", "code"), [({"comment": "a"}, 0), ({"partition": "nope"}, "INVALID_PARTITION_NAME")])
def test_message_is_returned_when_script_accepts_update(tmp_path, change, code):
    (tmp_path / "job_submit.lua").write_text(LUA)
    (tmp_path / "job_submit.lua").chmod(0o644)
    with running_controller(tmp_path, job_submit_plugins="lua") as controller:
        address, signer = ("127.0.0.1", controller.config.slurmctld_port), controller.system.env.authority.signer

        def send_request(msg_type, **fields):
            record = JobDescription(user_id=os.getuid(), group_id=os.getgid(), **fields)
            return rpc.call(address, msg_type, record, version=Version.V24_11, signer=signer).body

        script = {"script": "#!/bin/sh\n", "environment": ["A=1"], "work_dir": "/", "priority": 0}
        job_id = send_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, **script).job_id
        response = send_request(MessageType.REQUEST_UPDATE_JOB, job_id_str=str(job_id), **change)
    assert response.return_code == (code and Errno[f"ESLURM_{code}"])
    assert response.err_msg == "mind your quota" + "\nInvalid partition name specified" * bool(code)


@pytest.mark.parametrize(
    ("line", "error_text"),
    [
        ("update job=1 comment=a", ""),
        ("hold 1", ""),
        ("update job=2_[1-2] comment=a", ""),
        ("update job=1 comment=no", "Access/permission denied for job 1\n"),
        ("update job=1 partition=nope", "Invalid partition name specified for job 1\n"),
    ],
)
def test_flurm_scontrol_prints_script_message(tmp_path, capsys, line, error_text):
    (tmp_path / "job_submit.lua").write_text(LUA)
    (tmp_path / "job_submit.lua").chmod(0o644)
    with running_controller(tmp_path, job_submit_plugins="lua") as controller:
        for tasks in (None, "1-3"):
            record = JobDescription(
                user_id=os.getuid(), group_id=os.getgid(), script="#!/bin/sh\n", environment=["A=1"], work_dir="/",
                priority=0, array_inx=tasks,
            )  # fmt: skip
            client_from_config(controller.config).request(MessageType.REQUEST_SUBMIT_BATCH_JOB, record)
        capsys.readouterr()
        status = scontrol.run(line.split(), lambda: NegotiatingClient(client_from_config(controller.config)))
        stderr = capsys.readouterr().err
    assert (status, stderr) == (bool(error_text), f"scontrol: mind your quota\n{error_text}")


def test_message_does_not_replace_array_task_error():
    tasks = [JobArrayError(error_code=0), JobArrayError(error_code=Errno.ESLURM_ALREADY_DONE)]
    _, response = replies.add_plugin_message(
        (MessageType.RESPONSE_JOB_ARRAY_ERRORS, JobArrayErrors(job_array=tasks)), "hello"
    )
    assert [task.err_msg for task in response.job_array] == ["hello", None]
