"""What an administrator does now and then, with FLURM's own sacctmgr: licenses of a server, names, lost jobs."""

import io
import time
from types import SimpleNamespace

import pytest

from flurm.client.errors import Refused
from flurm.client.sacctmgr import command, runaways
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from tests.accounting.office import Cast, Office, why_not
from tests.accounting.test_provisioning import sacctmgr
from tests.thorough import thorough_only

__all__ = ["sacctmgr"]


def test_a_resource_is_shared_counted_and_taken_away(sacctmgr, ledger):
    def listed():
        return sacctmgr("list resource withclusters format=name,server,count,cluster,allowed,lastconsumed")[1]

    sacctmgr("add resource cad server=flex count=40 flags=absolute")
    assert [sacctmgr("add resource cad server=flex cluster=cluster allowed=10")[0] for _ in range(2)] == [0, 1]
    sacctmgr("modify resource cad set lastconsumed=7")
    assert listed() == ["cad|flex|40|cluster|25|7"] and ledger.registry().resources["cad@flex"].updated_s
    sacctmgr("delete resource cad where cluster=cluster")
    assert listed() == [] and sacctmgr("list resource format=name,count")[1] == ["cad|40"]
    sacctmgr("delete resource cad")
    assert sacctmgr("list resource")[1] == []


@pytest.mark.parametrize(
    ("line", "told"),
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
def test_a_slip_changes_nothing(sacctmgr, ledger, line, told):
    sacctmgr("add resource cad count=4")
    before = ledger.registry()
    with pytest.raises(ValueError, match=told):
        sacctmgr(line)
    assert ledger.registry() == before


def test_a_user_with_a_new_name_keeps_his_associations(sacctmgr):
    _, before = sacctmgr("list assoc user=ann format=id,account")
    sacctmgr("modify user ann set newname=eve")
    assert sacctmgr("list assoc user=eve format=id,account")[1] == before != []


def test_a_scripts_next_command_is_not_taken_for_a_no(sacctmgr, monkeypatch):
    sacctmgr("ping")
    monkeypatch.setattr("sys.stdin", io.StringIO("add qos one\nadd qos two\n"))
    with pytest.raises(ValueError, match="confirmation prompt, found 'add qos two'"):
        command.run([], lambda: None)


def runaways_among(history, fetch):
    cluster = wire.DbCluster(name="c", control_port=1)
    asked = SimpleNamespace(cluster="c", items=lambda what, _: [cluster] if what == Dbd.DBD_GET_CLUSTERS else history)
    return runaways.show([], asked, SimpleNamespace(of_cluster=lambda _: SimpleNamespace(fetch=fetch)), {})


def test_no_job_that_lives_is_a_runaway():
    lost, same_id = wire.DbJob(jobid=1, submit=10), wire.DbJob(jobid=2, submit=10)
    living = [wire.DbJob(jobid=2, submit=20), wire.DbJob(jobid=3, submit=int(time.time()))]
    known = wire.JobInfoResponse(jobs=[wire.JobInfo(job_id=2, submit_time=20)])
    assert runaways_among([lost, same_id, *living], lambda *_: known) == [lost, same_id]


def test_nor_is_any_while_the_controller_is_away():
    def away(*_):
        raise Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)

    with pytest.raises(ValueError, match="cannot get the job list"):
        runaways_among([wire.DbJob(jobid=1, submit=10)], away)


def test_the_oldest_runaway_comes_first():
    history = [wire.DbJob(jobid=1, submit=20), wire.DbJob(jobid=2, submit=10)]
    assert runaways_among(history, lambda *_: wire.JobInfoResponse(jobs=[])) == history[::-1]


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(("keeper", "release"), [("flurmdbd", "22.05"), ("slurmdbd", "22.05"), ("slurmdbd", "26.05")])
def test_slurms_commands_see_what_ours_have_done(keeper, release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(Cast(keeper, "mariadb", "slurmctld"), release, nodes=()) as office:
        office.does("sacctmgr -i add account physics,biology; sacctmgr -i add qos high")
        office.does("sacctmgr -i add user alice,bob account=physics")
        office.does("sbatch -H --wrap true; scontrol shutdown; while pidof slurmctld; do sleep 0.1; done")
        office.does(f"python -m tests.accounting.past {release}", host=True)
        office.spawn(["slurmctld", "-D"], "/mnt/cluster/ctld.out.log", foreign=office.foreign)
        office.until("scontrol ping && sacctmgr -nP list cluster format=controlport | grep -q 6817")

        def ours(words, user="root"):
            return office.tries(f"flurm sacctmgr {words}", user, host=True)

        assert ours("-i list runawayjobs", "alice").exit == ours("-i add resource x count=1", "alice").exit == 1
        assert ours("-rinP list runawayjobs format=id").stdout.split("\n")[1:] == ["7", "10", "11", ""]
        assert "job10" in ours("-i list runawayjobs").stdout
        assert "No runaway jobs" in office.does("sacctmgr list runawayjobs")
        assert ours("-P list problems").stdout == office.does("sacctmgr -P list problems")
        for words in ("add account arts", "modify job jobid=1 set extra=x", "modify user root set comment=x"):
            assert ("or newer" in ours(f"-i {words}").stderr) == ((keeper, release) == ("slurmdbd", "22.05"))
        assert "internal error in FLURM" not in ours("-i modify job jobid=1").stderr
        script = """
            add resource cad count=40 server=flex
            add resource cad server=flex cluster=testc allowed=50
            modify resource cad where cluster=testc set allowed=25
            rollup 2024-01-30 2024-02-03
            modify user bob set newname=eve
        """
        office.does(f"echo '{script}' | flurm sacctmgr -i", host=True)
        office.until("scontrol show licenses cad@flex | grep -q Total=10")
        report = "user top start=2024-01-30 end=2024-02-03 format=login"
        assert "eve" in office.does(f"echo {report} | flurm sreport -nP", host=True).split()
