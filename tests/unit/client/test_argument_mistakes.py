"""An extra or accidentally empty argument never makes a command affect more than was intended."""

import shlex
from types import SimpleNamespace

import pytest

from flurm.client.errors import CommandError, RpcError
from flurm.client.options import UsageError
from flurm.client.sacct import command as sacct
from flurm.client.sacctmgr.changes import request_change
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.client.scontrol import command as scontrol
from flurm.client.scrontab import command as scrontab
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue.filters import JobFilter
from flurm.client.sshare import command as sshare
from flurm.client.steps.node_client import NodeClient
from flurm.client.strigger import command as strigger
from protocol.constants import ShowFlag
from protocol.messages import DbJob, JobDescription, JobInfo, JobInfoResponse, PartitionDelete, PartitionUpdate
from tests.support.client.fake_controllers import RecordingController

COMMANDS = {"scontrol": scontrol, "scrontab": scrontab, "sshare": sshare, "strigger": strigger}


class SameNameJobsController(RecordingController):
    """A fake controller with two jobs that have the same name but different users."""

    def fetch(self, expected, msg_type, record=None, version=0):
        assert expected is JobInfoResponse
        return JobInfoResponse(jobs=[JobInfo(job_id=7 + uid, user_id=uid, name="a", job_state=0) for uid in (0, 1)])


def requests_sent_by(line):
    """Run a command line against a fake controller and return its requests."""
    (name, *args), controller = shlex.split(line), SameNameJobsController()
    COMMANDS[name].run(args, lambda: controller)
    return controller.requests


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
def test_malformed_command_is_rejected(line):
    with pytest.raises((CommandError, UsageError)):
        requests_sent_by(line)


def test_update_by_job_name_respects_userid():
    (update,) = requests_sent_by("scontrol update jobname=a userid=daemon comment=x")
    assert (update.job_id_str, update.user_id) == ("8", JobDescription().user_id)


@pytest.mark.parametrize(
    ("name", "rest"),
    [
        ("PartitionName=new", "nodes=n1 maxtime=5"),
        ("ReservationName=r", "start=2037-05-08 duration=5 users=root"),
        ("reservation", "start=2037-05-08 duration=5 users=root"),
    ],
)
def test_create_accepts_name_in_any_position(name: str, rest: str):
    assert (
        requests_sent_by(f"scontrol create {rest} {name}") == requests_sent_by(f"scontrol create {name} {rest}") != []
    )


def test_create_reservation_with_partition_key_creates_reservation():
    [request] = requests_sent_by(
        "scontrol create start=2037-05-08 ReservationName=r PartitionName=long duration=5 users=root"
    )
    assert (request.name, request.partition) == ("r", "long")


def test_a_partition_is_created_and_deleted():
    assert requests_sent_by("scontrol create partition=new nodes=n1") == [PartitionUpdate(name="new", nodes="n1")]
    assert (
        requests_sent_by("scontrol delete PartitionName=new")
        == requests_sent_by("scontrol delete partition new")
        == [PartitionDelete("new")]
    )


def test_a_name_is_enough_to_create_a_partition():
    assert requests_sent_by("scontrol create PartitionName=new") == [PartitionUpdate(name="new")]


def test_a_name_is_not_enough_to_change_a_partition():
    with pytest.raises(CommandError, match="No changes specified"):
        requests_sent_by("scontrol update PartitionName=new")


def test_uid_option_sets_user_of_update():
    assert requests_sent_by("scontrol -u daemon update jobid=7 comment=x")[0].user_id == 1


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
def test_sacctmgr_rejects_empty_values_and_stray_arguments(line):
    verb, *args = line.split()
    with pytest.raises(ValueError, match=r"requires a value|Invalid option|cannot be used"):
        ParsedCommand(verb, args, None)


@pytest.mark.parametrize(
    ("empty", "count"), [("name", 0), ("user", 0), ("accounts", 0), ("nodelist", 0), ("jobs", 1), ("wckeys", 1)]
)
def test_empty_sacct_filter_behaves_as_in_slurm(empty, count):
    history = SimpleNamespace(cluster="c", fetch_items=lambda *_: [DbJob(jobid=7, steps=[])])
    assert len(sacct._fetch_jobs({empty: ""}, history)) == count


def test_empty_license_filter_does_not_match_jobs_without_licenses():
    assert JobFilter(licenses={""}).select([JobInfo(job_id=7, job_state=0)]) == []


def test_root_account_cannot_be_deleted():
    with pytest.raises(ValueError, match="by deleting its cluster"):
        request_change("delete", ["account", "root", "cluster=a"], None)


def test_reconfigure_prints_config_error():
    controller = RecordingController(RpcError(1, "slurm.conf:5: KillWiat: unknown key"))
    with pytest.raises(CommandError, match="KillWiat"):
        scontrol.run(["reconfigure"], lambda: controller)


def test_setdebug_with_nodes_does_not_affect_controller(monkeypatch):
    sent_levels = []
    monkeypatch.setattr(
        NodeClient, "request", lambda self, name, kind, record, _: sent_levels.append((name, record.debug_level))
    )
    assert requests_sent_by("scontrol setdebug debug nodes=n[1-2]") == []
    assert sorted(sent_levels) == [("n1", 5), ("n2", 5)]


@pytest.mark.parametrize(
    ("line", "variable", "flag"),
    [
        ("-F show node", "X", ShowFlag.FUTURE),
        ("show node", "SCONTROL_FUTURE", ShowFlag.FUTURE),
        ("show job", "SCONTROL_ALL", ShowFlag.ALL),
        ("details show job", "X", ShowFlag.DETAIL),
    ],
)
def test_scontrol_options_and_variables_set_show_flags(monkeypatch, line, variable, flag):
    monkeypatch.setenv(variable, "1")
    controller, requests = RecordingController(), []
    controller.fetch = lambda expected, kind, record: requests.append(record) or expected()
    monkeypatch.setattr("flurm.client.cluster_selection.wants_federation", lambda *_: False)
    scontrol.run(line.split(), lambda: controller)
    assert requests[0].show_flags & flag


@pytest.mark.parametrize(
    ("line", "variable", "expected_flag"), [("-F", "X", True), ("", "SINFO_FUTURE", True), ("", "X", False)]
)
def test_sinfo_requests_future_nodes_only_with_option_or_variable(monkeypatch, line, variable, expected_flag):
    monkeypatch.setenv(variable, "1")
    controller, requests = RecordingController(), []
    controller.fetch = lambda expected, kind, record: requests.append(record) or expected()
    monkeypatch.setattr("flurm.client.cluster_selection.wants_federation", lambda *_: False)
    sinfo.run(line.split(), lambda: controller)
    assert bool(requests[-1].show_flags & ShowFlag.FUTURE) is expected_flag
