"""A new account that gets the uid of a deleted one inherits nothing from it."""

import pwd

import pytest

from flurm.bridge import notifications
from flurm.bridge.context import Context
from flurm.bridge.jobs import crontabs, owner, queries
from flurm.config.records import Config
from flurm.core import commands as c
from flurm.core import destinations
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.records.crontabs import Crontab
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.notifications import Destination, Secret
from flurm.core.records.steps import StepSpec
from flurm.core.records.tables import put_new_jobs
from flurm.node.daemon.authorization import recorded_owner
from flurm.slurm import name_service
from protocol import messages as wire
from protocol.auth.identity import Identity
from protocol.codec import decode_body
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.notifications import ListRequest, ProbeRequest
from protocol.versions import NEWEST
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import EMPTY_CLUSTER, World
from tests.support.waiting import wait_until

UID = 1002
BOBS_JOB = Job(1, JobSpec(user_id=UID, user_name="bob"), Script("train", digest="script", argv=("train.sh",)))
CLUSTER = put_new_jobs(EMPTY_CLUSTER, [BOBS_JOB, Job(2, JobSpec(user_id=UID, user_name="erin"))])
BOBS_PHONE = Destination("phone", "ntfy", "https://a.test", Secret({"topic": "runs"}), user_name="bob")


def context_of(name, cluster=CLUSTER, **config):
    return Context(cluster, NEWEST, UID, UID, 1000, Config(**config), read_blob=lambda _: b"#!", caller_name=name)


def listed_ids(response):
    return [job.step_id.job_id for job in decode_body(*response, NEWEST).jobs]


@pytest.mark.parametrize(
    "command",
    [
        c.KillJob(UID, Target(1), now_s=1),
        c.KillJobs(UID, (Target(3), Target(1)), now_s=1),
        c.RequeueJob(UID, Target(1), now_s=1),
        c.SuspendJob(UID, Target(1), now_s=1),
        c.TopJobs(UID, (Target(1),), now_s=1),
        c.UpdateJob(UID, Target(1), now_s=1),
        c.CreateStep(UID, 1, StepSpec(), now_s=1),
        c.KillStep(UID, 1, 0, now_s=1),
        c.UpdateStep(UID, 1, 0, 5, now_s=1),
    ],
    ids=lambda command: type(command).__name__,
)
def test_only_the_user_who_submitted_a_job_can_act_on_it(command):
    assert owner.check_targets(command, context_of("bob")) is None
    assert "uid 1002 of user erin belongs to bob in job 1" in owner.check_targets(command, context_of("erin")).text


def test_script_is_refused():
    assert queries.batch_script(wire.JobIdRequest(job_id=1), context_of("bob"))[0] == MessageType.RESPONSE_BATCH_SCRIPT
    assert queries.batch_script(wire.JobIdRequest(job_id=1), context_of("erin"))[1].return_code


def test_job_cannot_be_submitted_again():
    refusal = queries.batch_script(wire.JobIdRequest(job_id=1, show_flags=ShowFlag.SUBMISSION), context_of("erin"))
    assert refusal.text == "job 1 belongs to another user"


def test_own_jobs_do_not_include_those_of_the_earlier_user():
    assert listed_ids(queries.job_user_info(wire.UserJobsRequest(user_id=UID), context_of("erin"))) == [2]


def test_private_data_hides_the_jobs_of_the_earlier_user():
    assert listed_ids(queries.job_info(wire.JobInfoRequest(), context_of("erin", private_data=("jobs",)))) == [2]


def test_crontab_is_not_shown():
    cluster = CLUSTER.with_(crontabs=CLUSTER.crontabs.set(UID, Crontab("* * * * * secret", user_name="bob")))
    own, inherited = (
        crontabs.get_crontab(wire.CrontabRequest(UID), context_of(name, cluster, scron_enable=True))[1]
        for name in ("bob", "erin")
    )
    assert own.crontab == "* * * * * secret" and inherited.return_code == Errno.ESLURM_JOB_SCRIPT_MISSING


@pytest.fixture
def world():
    world = World()
    world.do(c.AddDestination(UID, BOBS_PHONE, now_s=1000))
    return world


def ask_about_destinations(request, name, world):
    return notifications.handle_request(request, context_of(name, world.cluster))


def test_notification_destinations_are_neither_listed_nor_probed(world):
    assert "phone" in ask_about_destinations(ListRequest(), "bob", world)[1].data
    assert "phone" not in ask_about_destinations(ListRequest(), "erin", world)[1].data
    assert isinstance(ask_about_destinations(ProbeRequest("phone"), "erin", world), Rejected)


def test_new_destination_replaces_those_of_the_earlier_user(world):
    world.do(c.AddDestination(UID, BOBS_PHONE.with_(user_name="erin"), now_s=1001))
    assert [item.user_name for item in destinations.owned_by(world.cluster, UID, None)] == ["erin"]


def test_new_user_gets_an_accounting_user_of_their_own():
    lab = SharedLab()
    for name in ("bob", "erin"):
        lab.submit(user=UID, user_name=name)
    assert {"bob", "erin"} <= set(lab.cluster.registry.users) and lab.cluster.registry.user_by_uid(UID).name == "erin"


def test_crontab_keeps_the_name_of_its_owner():
    world = World()
    world.do(c.SetCrontab(UID, UID, "# no entries\n", owner_name="bob", now_s=world.now_s))
    assert world.cluster.crontabs[UID].user_name == "bob"


@pytest.mark.parametrize(
    ("record", "expected"), [({"user": "erin"}, UID), ({"user": "bob"}, None), ({}, UID)], ids=["own", "other", "old"]
)
def test_nodes_record_of_a_job_is_only_for_the_user_who_ran_it(record, expected):
    assert recorded_owner(record | {"uid": UID}, Identity(UID, UID, name="erin")) == expected


def test_cached_name_is_dropped_when_the_password_file_changes(tmp_path, monkeypatch):
    passwd = tmp_path / "passwd"
    monkeypatch.setattr(name_service, "PASSWD", passwd)
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: pwd.struct_passwd((passwd.read_text(), "x", uid, 1, "", "/", "")))
    for name in ("bob", "erin"):
        (replacement := tmp_path / name).write_text(name)
        replacement.replace(passwd)
        wait_until(lambda name=name: name_service.current_user_name(UID) == name, 5)
    name_service.clear_cache()
