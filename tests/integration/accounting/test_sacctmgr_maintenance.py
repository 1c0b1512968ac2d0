"""Tests of occasional administration with FLURM's sacctmgr: remote licenses, user renames and runaway jobs."""

import io
import time
from types import SimpleNamespace

import pytest

from flurm.client.errors import RpcError
from flurm.client.sacctmgr import command, runaways
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from tests.support.accounting.fixtures import sacctmgr
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

__all__ = ["sacctmgr"]


def test_resource_can_be_assigned_updated_and_deleted(sacctmgr, harness):
    def list_resources():
        return sacctmgr("list resource withclusters format=name,server,count,cluster,allowed,lastconsumed")[1]

    sacctmgr("add resource cad server=flex count=40 flags=absolute")
    assert [sacctmgr("add resource cad server=flex cluster=cluster allowed=10")[0] for _ in range(2)] == [0, 1]
    sacctmgr("modify resource cad set lastconsumed=7")
    assert list_resources() == ["cad|flex|40|cluster|25|7"] and harness.registry().resources["cad@flex"].updated_s
    sacctmgr("delete resource cad where cluster=cluster")
    assert list_resources() == [] and sacctmgr("list resource format=name,count")[1] == ["cad|40"]
    sacctmgr("delete resource cad")
    assert sacctmgr("list resource")[1] == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("delete resource", "specify the resources"),
        ("delete resource cad cluster=", "requires a value"),
        ("delete resource cad@slurmdb", "server separately"),
        ("add resource new", "count=N"),
        ("add resource new count=-1", "not a valid count"),
        ("add resource cad cluster=cluster", "specified together"),
        ("add resource cad cluster=far allowed=5", "unknown cluster 'far'"),
        ("add resource cad cluster=cluster allowed=101", "exceed the total count of resource 'cad'"),
        ("add resource cad cluster=cluster allowed=1 count=9", "exists with count 4"),
        ("modify resource cad set allowed=5", "applies to a cluster"),
        ("modify resource cad set server=other", "before `set`"),
        ("modify user ann set newname=", "requires a value"),
        ("modify user ann set newname=eve maxjobs=1", "separate command"),
        ("rollup 2024-02-02 2024-02-01", "a later end"),
    ],
)
def test_invalid_command_changes_nothing(sacctmgr, harness, line, message):
    sacctmgr("add resource cad count=4")
    before = harness.registry()
    with pytest.raises(ValueError, match=message):
        sacctmgr(line)
    assert harness.registry() == before


def test_renamed_user_keeps_associations(sacctmgr):
    _, before = sacctmgr("list assoc user=ann format=id,account")
    sacctmgr("modify user ann set newname=eve")
    assert sacctmgr("list assoc user=eve format=id,account")[1] == before != []


def test_next_command_on_stdin_is_not_read_as_declined_confirmation(sacctmgr, monkeypatch):
    sacctmgr("ping")
    monkeypatch.setattr("sys.stdin", io.StringIO("add qos one\nadd qos two\n"))
    with pytest.raises(ValueError, match="confirmation prompt, found 'add qos two'"):
        command.run([], lambda: None)


def find_runaways(history, fetch):
    """Return the runaway jobs in `history`, using `fetch` to get the controller's job list."""
    cluster = wire.DbCluster(name="c", control_port=1)
    client = SimpleNamespace(
        cluster="c", fetch_items=lambda msg_type, _: [cluster] if msg_type == Dbd.DBD_GET_CLUSTERS else history
    )
    return runaways.show([], client, SimpleNamespace(for_cluster=lambda _: SimpleNamespace(fetch=fetch)), {})


def test_live_jobs_are_not_runaways():
    lost, same_id = wire.DbJob(jobid=1, submit=10), wire.DbJob(jobid=2, submit=10)
    live = [wire.DbJob(jobid=2, submit=20), wire.DbJob(jobid=3, submit=int(time.time()))]
    response = wire.JobInfoResponse(jobs=[wire.JobInfo(job_id=2, submit_time=20)])
    assert find_runaways([lost, same_id, *live], lambda *_: response) == [lost, same_id]


def test_runaway_search_fails_if_controller_is_unreachable():
    def fail_to_connect(*_):
        raise RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)

    with pytest.raises(ValueError, match="cannot get the job list"):
        find_runaways([wire.DbJob(jobid=1, submit=10)], fail_to_connect)


def test_the_oldest_runaway_comes_first():
    history = [wire.DbJob(jobid=1, submit=20), wire.DbJob(jobid=2, submit=10)]
    assert find_runaways(history, lambda *_: wire.JobInfoResponse(jobs=[])) == history[::-1]


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(("backend", "release"), [("flurmdbd", "22.05"), ("slurmdbd", "22.05"), ("slurmdbd", "26.05")])
def test_maintenance_changes_are_visible_to_slurm_commands(backend, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment(backend, "mariadb", "slurmctld"), release, nodes=()) as sandbox:
        sandbox.check_output("sacctmgr -i add account physics,biology; sacctmgr -i add qos high")
        sandbox.check_output("sacctmgr -i add user alice,bob account=physics")
        sandbox.check_output("sbatch -H --wrap true; scontrol shutdown; while pidof slurmctld; do sleep 0.1; done")
        sandbox.check_output(f"python -m tests.support.accounting.sample_history {release}", host=True)
        sandbox.spawn(["slurmctld", "-D"], "/mnt/cluster/ctld.out.log", foreign=sandbox.foreign)
        sandbox.wait_until("scontrol ping && sacctmgr -nP list cluster format=controlport | grep -q 6817")

        def flurm_sacctmgr(args, user="root"):
            return sandbox.try_run(f"flurm sacctmgr {args}", user, host=True)

        assert (
            flurm_sacctmgr("-i list runawayjobs", "alice").exit
            == flurm_sacctmgr("-i add resource x count=1", "alice").exit
            == 1
        )
        assert flurm_sacctmgr("-rinP list runawayjobs format=id").stdout.split("\n")[1:] == ["7", "10", "11", ""]
        assert "job10" in flurm_sacctmgr("-i list runawayjobs").stdout
        assert "No runaway jobs" in sandbox.check_output("sacctmgr list runawayjobs")
        assert flurm_sacctmgr("-P list problems").stdout == sandbox.check_output("sacctmgr -P list problems")
        for args in ("add account arts", "modify job jobid=1 set extra=x", "modify user root set comment=x"):
            assert ("or newer" in flurm_sacctmgr(f"-i {args}").stderr) == ((backend, release) == ("slurmdbd", "22.05"))
        assert "internal error in FLURM" not in flurm_sacctmgr("-i modify job jobid=1").stderr
        script = """
            add resource cad count=40 server=flex
            add resource cad server=flex cluster=testc allowed=50
            modify resource cad where cluster=testc set allowed=25
            rollup 2024-01-30 2024-02-03
            modify user bob set newname=eve
        """
        sandbox.check_output(f"echo '{script}' | flurm sacctmgr -i", host=True)
        sandbox.wait_until("scontrol show licenses cad@flex | grep -q Total=10")
        report = "user top start=2024-01-30 end=2024-02-03 format=login"
        assert "eve" in sandbox.check_output(f"echo {report} | flurm sreport -nP", host=True).split()
