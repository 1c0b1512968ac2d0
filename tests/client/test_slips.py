"""A word too many, or one that an unset variable has left empty, makes no command hit more than was meant."""

import shlex
from types import SimpleNamespace

import pytest

from flurm.client.errors import CommandError, Refused
from flurm.client.options import UsageError
from flurm.client.sacct import command as sacct
from flurm.client.sacctmgr.changes import change
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.scontrol import command as scontrol
from flurm.client.scrontab import command as scrontab
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue.chosen import Filter
from flurm.client.sshare import command as sshare
from flurm.client.steps.nodes import Nodes
from flurm.client.strigger import command as strigger
from protocol.constants import ShowFlag
from protocol.messages import DbJob, JobDescription, JobInfo, JobInfoResponse, PartitionDelete, PartitionUpdate
from tests.client.test_sbatch import Submissions

COMMANDS = {"scontrol": scontrol, "scrontab": scrontab, "sshare": sshare, "strigger": strigger}


class Namesakes(Submissions):
    def fetch(self, expected, msg_type, record=None, version=0):
        assert expected is JobInfoResponse
        return JobInfoResponse(jobs=[JobInfo(job_id=7 + uid, user_id=uid, name="a", job_state=0) for uid in (0, 1)])


def sent(line):
    (name, *words), controller = shlex.split(line), Namesakes()
    COMMANDS[name].run(words, lambda: controller)
    return controller.kept


@pytest.mark.parametrize(
    "line",
    [
        "scontrol shutdown n1",
        "scontrol shutdown ''",
        "scontrol shutdown slurmctld n1",
        "scontrol -M '' shutdown",
        "scontrol setdebug debug nodes=",
        "scontrol setdebug debug n1",
        "scontrol fsdampeningfactor 2 3",
        "scontrol schedloglevel 0 1",
        "scontrol wait_job 7 8",
        "scontrol write batch_script 7 - more",
        "scontrol update reservation=r users+=ann users-=ben",
        "scontrol update reservation=r skip=no",
        "scontrol create reservation=r start=2037-05-08 duration=5 end=2037-05-09 users=root",
        "scontrol setdebugflags ''",
        "scontrol delete reservation r1 r2",
        "scontrol delete nodename=n1 n2",
        "scontrol delete partition a b",
        "scontrol update jobname=a name=b",
        "scontrol -u '' update jobid=7 comment=x",
        "scrontab -u '' -r",
        "scrontab -r daemon",
        "scrontab -e -r",
        "scrontab /dev/null second",
        "sshare -A ''",
        "strigger --clear --user=root --jobid=0",
    ],
)
def test_a_slip_is_refused(line):
    with pytest.raises((CommandError, UsageError)):
        sent(line)


def test_a_users_jobs_of_a_name_are_not_everybodys():
    (update,) = sent("scontrol update jobname=a userid=daemon comment=x")
    assert (update.job_id_str, update.user_id) == ("8", JobDescription().user_id)


@pytest.mark.parametrize(
    ("name", "rest"),
    [
        ("PartitionName=new", "nodes=n1 maxtime=5"),
        ("ReservationName=r", "start=2037-05-08 duration=5 users=root"),
        ("reservation", "start=2037-05-08 duration=5 users=root"),
    ],
)
def test_what_is_to_be_created_need_not_be_named_first(name: str, rest: str):
    assert sent(f"scontrol create {rest} {name}") == sent(f"scontrol create {name} {rest}") != []


def test_a_reservation_in_a_partition_is_no_partition():
    [wish] = sent("scontrol create start=2037-05-08 ReservationName=r PartitionName=long duration=5 users=root")
    assert (wish.name, wish.partition) == ("r", "long")


def test_a_partition_is_created_and_deleted():
    assert sent("scontrol create partition=new nodes=n1") == [PartitionUpdate(name="new", nodes="n1")]
    assert (
        sent("scontrol delete PartitionName=new") == sent("scontrol delete partition new") == [PartitionDelete("new")]
    )


def test_a_name_is_enough_to_create_a_partition():
    assert sent("scontrol create PartitionName=new") == [PartitionUpdate(name="new")]


def test_a_name_is_not_enough_to_change_a_partition():
    with pytest.raises(CommandError, match="No changes specified"):
        sent("scontrol update PartitionName=new")


def test_an_update_is_asked_for_as_the_user_of_uid():
    assert sent("scontrol -u daemon update jobid=7 comment=x")[0].user_id == 1


@pytest.mark.parametrize(
    "line",
    [
        "modify user ann set qos-=",
        "modify user ann set qos+=",
        "modify qos high set flags=",
        "modify account lab set parent=",
        "modify account lab set grptres=",
        "modify qos high set description=",
        "delete user ann format=user",
        "delete user ann set",
    ],
)
def test_sacctmgr_reads_no_change_into_a_slip(line):
    verb, *words = line.split()
    with pytest.raises(ValueError, match=r"requires a value|Invalid option|cannot be used"):
        Sentence(verb, words, None)


@pytest.mark.parametrize(
    ("empty", "found"), [("name", 0), ("user", 0), ("accounts", 0), ("nodelist", 0), ("jobs", 1), ("wckeys", 1)]
)
def test_an_empty_filter_of_sacct_finds_what_slurms_finds(empty, found):
    history = SimpleNamespace(cluster="c", items=lambda *_: [DbJob(jobid=7, steps=[])])
    assert len(sacct._jobs({empty: ""}, history)) == found


def test_an_empty_license_is_not_one_that_jobs_without_any_have():
    assert Filter(licenses={""}).chosen([JobInfo(job_id=7, job_state=0)]) == []


def test_the_account_root_is_not_emptied():
    with pytest.raises(ValueError, match="by deleting its cluster"):
        change("delete", ["account", "root", "cluster=a"], None)


def test_who_reconfigures_is_told_what_is_wrong_in_the_file():
    refusing = Submissions(Refused(1, "slurm.conf:5: KillWiat: unknown key"))
    with pytest.raises(CommandError, match="KillWiat"):
        scontrol.run(["reconfigure"], lambda: refusing)


def test_the_log_level_of_nodes_is_not_the_controllers(monkeypatch):
    told = []
    monkeypatch.setattr(Nodes, "ask", lambda self, name, kind, record, _: told.append((name, record.debug_level)))
    assert sent("scontrol setdebug debug nodes=n[1-2]") == []
    assert sorted(told) == [("n1", 5), ("n2", 5)]


@pytest.mark.parametrize(
    ("line", "variable", "flag"),
    [
        ("-F show node", "X", ShowFlag.FUTURE),
        ("show node", "SCONTROL_FUTURE", ShowFlag.FUTURE),
        ("show job", "SCONTROL_ALL", ShowFlag.ALL),
        ("details show job", "X", ShowFlag.DETAIL),
    ],
)
def test_scontrol_asks_for_what_is_otherwise_not_shown(monkeypatch, line, variable, flag):
    monkeypatch.setenv(variable, "1")
    controller, asked = Submissions(), []
    controller.fetch = lambda expected, kind, record: asked.append(record) or expected()
    monkeypatch.setattr("flurm.client.clusters.wants_federation", lambda *_: False)
    scontrol.run(line.split(), lambda: controller)
    assert asked[0].show_flags & flag


@pytest.mark.parametrize(
    ("line", "variable", "asks"), [("-F", "X", True), ("", "SINFO_FUTURE", True), ("", "X", False)]
)
def test_sinfo_asks_for_future_nodes_when_told_to(monkeypatch, line, variable, asks):
    monkeypatch.setenv(variable, "1")
    controller, asked = Submissions(), []
    controller.fetch = lambda expected, kind, record: asked.append(record) or expected()
    monkeypatch.setattr("flurm.client.clusters.wants_federation", lambda *_: False)
    sinfo.run(line.split(), lambda: controller)
    assert bool(asked[-1].show_flags & ShowFlag.FUTURE) is asks
