"""What a site's script may give a job and its user may not; and that no job is changed behind the script's back."""

import msgspec
import pytest

from actors.net.job_submit import Chain
from flurm.bridge.jobs import control
from flurm.bridge.jobs.hooked import to_look_at
from flurm.core.commands import ArrayRequest
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from protocol.constants import NICE_OFFSET, MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription
from tests.bridge.sent import description
from tests.core.world import ALICE
from tests.scheduling.site import Site

SUBMIT, UPDATE = MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_UPDATE_JOB


class Scripted(Site):
    """A site whose script does the same to new jobs and to changes."""

    def __init__(self, folder, body):
        super().__init__("PriorityType=priority/multifactor", "PriorityWeightQOS=1")
        (folder / "job_submit.lua").write_text(f"""
            function slurm_job_submit(job) {body} return 0 end
            function slurm_job_modify(job, rec) {body} return 0 end""")
        conf = str(folder / "slurm.conf")
        self.config = msgspec.structs.replace(self.config, slurm_conf=conf, job_submit_plugins=("lua",))
        self.chain = Chain()

    def ask(self, msg_type, record, uid=ALICE):
        context = self.context(uid)
        codes = [self.chain.look(each, job, context).code for each, job in to_look_at(msg_type, record, context)]
        return next(filter(None, codes), None) or super().ask(msg_type, record, uid)


@pytest.mark.parametrize(
    ("body", "priority"),
    [("job.priority = 5000", 5000), ("job.nice = slurm.NICE_OFFSET - 100", 100), ("job.site_factor = 50", 50)],
)
def test_a_script_puts_the_job_of_an_ordinary_user_ahead(tmp_path, body, priority):
    site = Scripted(tmp_path, body)
    job_id = site.ask(SUBMIT, description()).job_id
    assert site.job(job_id).priority == priority
    site.wait(600)
    assert site.job(job_id).priority == priority


def test_a_script_gives_a_job_that_is_changed_a_site_factor(tmp_path):
    site = Scripted(tmp_path, "job.site_factor = 9")
    site.ask(UPDATE, JobDescription(job_id=(job_id := site.submit()), comment="x"))
    assert site.job(job_id).spec.site_factor == 9
    assert site.ask(UPDATE, JobDescription(job_id=job_id, site_factor=NICE_OFFSET + 5)) == Errno.ESLURM_ACCESS_DENIED


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"nice": NICE_OFFSET - 1}, Refusal.INVALID_NICE),
        ({"reboot": 1}, Refusal.ACCESS_DENIED),
        ({"admin_comment": "paid"}, Refusal.ACCESS_DENIED),
    ],
)
def test_a_user_may_not_ask_for_it_himself_with_a_script_or_without(tmp_path, fields, refusal):
    site = Scripted(tmp_path, "job.nice = job.nice job.admin_comment = job.admin_comment")
    assert site.ask(SUBMIT, description(**fields)) == Errno[refusal.value]
    found = Site().ask(SUBMIT, description(**fields))
    assert isinstance(found, Rejected)
    assert found.code is refusal


def test_a_change_that_is_sent_ahead_of_its_job_does_not_pass_the_script_by(tmp_path):
    site = Scripted(tmp_path, "")
    early = JobDescription(job_id=site.cluster.next_job_id, site_factor=NICE_OFFSET + 5)
    assert to_look_at(UPDATE, early, site.context(ALICE)) == []
    assert control.update(early, site.context(ALICE)) == Rejected(Refusal.INVALID_JOB_ID)


def test_a_script_does_not_make_a_users_own_priority_count(tmp_path):
    site = Scripted(tmp_path, "job.priority = job.priority")
    assert site.job(site.ask(SUBMIT, description(priority=5000)).job_id).priority == 1


def test_a_script_sees_each_task_that_is_changed(tmp_path):
    site = Scripted(tmp_path, "if rec.array_task_id == 2 then return 7 end")
    array = site.run(array=ArrayRequest(0b1110))
    assert site.ask(UPDATE, JobDescription(job_id_str=str(array), comment="x")) == 7
    assert site.ask(UPDATE, JobDescription(job_id_str=f"{array}_[1,3]", comment="y")) != 7
    assert sorted(job.script.comment or "" for job in site.cluster.jobs.values()) == ["", "y", "y"]
