"""A job_submit script may set fields that the user may not, and no update may bypass the script."""

import msgspec
import pytest

from flurm.bridge.jobs import control
from flurm.bridge.jobs.job_submit_targets import plugin_targets
from flurm.controller.job_submit import SubmitPluginChain
from flurm.core.commands import ArrayRequest
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from protocol.constants import NICE_OFFSET, MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite

SUBMIT, UPDATE = MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_UPDATE_JOB


class ScriptedCluster(SchedulingSite):
    """A test cluster whose job_submit.lua runs the same code for submissions and updates."""

    def __init__(self, directory, body):
        super().__init__("PriorityType=priority/multifactor", "PriorityWeightQOS=1")
        (directory / "job_submit.lua").write_text(f"""
            function slurm_job_submit(job) {body} return 0 end
            function slurm_job_modify(job, rec) {body} return 0 end""")
        conf = str(directory / "slurm.conf")
        self.config = msgspec.structs.replace(self.config, slurm_conf=conf, job_submit_plugins=("lua",))
        self.chain = SubmitPluginChain()

    def send_rpc(self, msg_type, record, uid=ALICE):
        context = self.context(uid)
        codes = [
            self.chain.run(job_desc, job, context).code for job_desc, job in plugin_targets(msg_type, record, context)
        ]
        return next(filter(None, codes), None) or super().send_rpc(msg_type, record, uid)


@pytest.mark.parametrize(
    ("body", "priority"),
    [("job.priority = 5000", 5000), ("job.nice = slurm.NICE_OFFSET - 100", 100), ("job.site_factor = 50", 50)],
)
def test_script_can_raise_priority_of_ordinary_users_job(tmp_path, body, priority):
    site = ScriptedCluster(tmp_path, body)
    job_id = site.send_rpc(SUBMIT, make_job_description()).job_id
    assert site.job(job_id).priority == priority
    site.wait(600)
    assert site.job(job_id).priority == priority


def test_script_can_set_site_factor_on_update(tmp_path):
    site = ScriptedCluster(tmp_path, "job.site_factor = 9")
    site.send_rpc(UPDATE, JobDescription(job_id=(job_id := site.submit()), comment="x"))
    assert site.job(job_id).spec.site_factor == 9
    assert (
        site.send_rpc(UPDATE, JobDescription(job_id=job_id, site_factor=NICE_OFFSET + 5)) == Errno.ESLURM_ACCESS_DENIED
    )


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"nice": NICE_OFFSET - 1}, Refusal.INVALID_NICE),
        ({"reboot": 1}, Refusal.ACCESS_DENIED),
        ({"admin_comment": "paid"}, Refusal.ACCESS_DENIED),
    ],
)
def test_user_cannot_set_privileged_fields_with_or_without_script(tmp_path, fields, refusal):
    site = ScriptedCluster(tmp_path, "job.nice = job.nice job.admin_comment = job.admin_comment")
    assert site.send_rpc(SUBMIT, make_job_description(**fields)) == Errno[refusal.value]
    reply = SchedulingSite().send_rpc(SUBMIT, make_job_description(**fields))
    assert isinstance(reply, Rejected)
    assert reply.code is refusal


def test_update_for_future_job_id_cannot_bypass_script(tmp_path):
    site = ScriptedCluster(tmp_path, "")
    early = JobDescription(job_id=site.cluster.next_job_id, site_factor=NICE_OFFSET + 5)
    assert plugin_targets(UPDATE, early, site.context(ALICE)) == []
    assert control.update(early, site.context(ALICE)) == Rejected(Refusal.INVALID_JOB_ID)


def test_script_does_not_legitimize_user_requested_priority(tmp_path):
    site = ScriptedCluster(tmp_path, "job.priority = job.priority")
    assert site.job(site.send_rpc(SUBMIT, make_job_description(priority=5000)).job_id).priority == 1


def test_script_sees_each_updated_array_task(tmp_path):
    site = ScriptedCluster(tmp_path, "if rec.array_task_id == 2 then return 7 end")
    array = site.run(array=ArrayRequest(0b1110))
    assert site.send_rpc(UPDATE, JobDescription(job_id_str=str(array), comment="x")) == 7
    assert site.send_rpc(UPDATE, JobDescription(job_id_str=f"{array}_[1,3]", comment="y")) != 7
    assert sorted(job.script.comment or "" for job in site.cluster.jobs.values()) == ["", "y", "y"]
