"""Tests of flurmdbd: process control, database outages and use as a replacement for slurmdbd."""

import json
import os
import re
import sys
import time

import pytest

from tests.support.accounting.sandbox import (
    DBD_ENV,
    DBD_PID,
    MARIADB_URL,
    POSTGRES,
    AccountingSandbox,
    Deployment,
    accounting_skip_reason,
    await_completed,
    kill_and_wait,
)
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.flurm_cluster import spawn_daemon
from tests.support.transcripts import read_section
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
EXPORT_CONF = f"export FLURM_CONF={DBD_ENV['FLURM_CONF']}"
DATABASE_PID = "$(cat /mnt/db/*pid | head -1)"
SPECIAL_NAME = "a'b%;\"\\🙂"
SPAN = "start=2024-01-30 end=2024-02-03"
CONCURRENT_OPEN_SCRIPT = """
import multiprocessing, sys
from flurm.accounting.history.database import Database
with multiprocessing.get_context("fork").Pool(4) as daemons:
    daemons.starmap(exec, [("Database(url)", {"Database": Database, "url": sys.argv[1]})] * 4, chunksize=1)
"""


@thorough_only
def test_flurmdbd_starts_reloads_and_stops_like_slurmdbd():
    with AccountingSandbox(Deployment("flurmdbd")) as sandbox:
        assert "killing old daemon" in sandbox.try_run(f"{EXPORT_CONF}; flurm slurmdbd -Rtestc -n 5 -v").stderr
        assert sandbox.check_output(f"ps -o ni=,comm= {DBD_PID}; readlink /proc/{DBD_PID}/cwd").split() == [
            str(min(os.nice(0) + 5, 19)),
            "slurmdbd",
            "/mnt/cluster",
        ]
        sandbox.check_output(
            f"echo PurgeJobAfter=3days >> /etc/slurm/slurmdbd.conf; rm /mnt/cluster/dbd.log; kill -HUP {DBD_PID}"
        )
        sandbox.wait_until("sacctmgr show config | grep -q 'PurgeJobAfter *= 3 days' && [ -e /mnt/cluster/dbd.log ]")
        assert "DBD_GET_CONFIG" in sandbox.check_output("sacctmgr show stats")
        assert "DBD_GET_CONFIG" not in sandbox.check_output("sacctmgr -i clear stats; sacctmgr show stats")
        sandbox.check_output("sacctmgr -i shutdown")
        sandbox.wait_until("[ ! -e /mnt/cluster/dbd.pid ]")


@thorough_only
@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
@pytest.mark.parametrize(("backend", "controller"), [("flurmdbd", "slurmctld"), ("embedded", "flurm")])
def test_jobs_run_during_database_outage_and_are_recorded_once(backend, database, controller):
    with AccountingSandbox(Deployment(backend, database, controller, "slurmd")) as sandbox:
        sandbox.check_output("srun true")
        kill_and_wait(sandbox, DATABASE_PID, "INT" if database == "postgresql" else "KILL")
        sandbox.write("/mnt/root/name", SPECIAL_NAME)
        sandbox.check_output('srun true; srun -J "$(cat name)" true')
        assert "database cannot be used now" in sandbox.try_run("sacct").stderr
        if backend == "flurmdbd":
            sandbox.wait_until("sdiag | grep -q 'DBD Agent queue size: 0'")
            kill_and_wait(sandbox, DBD_PID, "KILL")
            sandbox.check_output(f"{EXPORT_CONF}; flurmdbd")
        sandbox.start_database()
        await_completed(sandbox, 3)
        assert (
            sandbox.check_output('flurm sacct -nPX -S now-1day --name "$(cat name)" -o jobname') == f"{SPECIAL_NAME}\n"
        )
        assert sandbox.check_output("sacct -n --name '%'") == ""
        assert SPECIAL_NAME in sandbox.check_output(
            'flurm sacctmgr -iQ add account "$(cat name)"; sacctmgr -P list account'
        )


@thorough_only
@pytest.mark.parametrize(
    ("database", "url"), [("postgresql", "postgresql://postgres@127.0.0.1/postgres"), ("mariadb", MARIADB_URL)]
)
def test_daemons_can_open_empty_database_concurrently(database, url):
    with AccountingSandbox(Deployment("flurmdbd")) as sandbox:
        sandbox.deployment = Deployment("flurmdbd", database)
        sandbox.check_output("mv /mnt/db /mnt/other")
        sandbox.start_database()
        sandbox.write("/mnt/root/open.py", CONCURRENT_OPEN_SCRIPT)
        sandbox.check_output(f"{sys.executable} open.py {url}", host=True, timeout_s=200)


@thorough_only
def test_postgresql_database_with_limited_encoding_is_rejected():
    with AccountingSandbox(Deployment("flurmdbd", "postgresql")) as sandbox:
        for encoding in ("LATIN1", "SQL_ASCII"):
            createdb = f"createdb -h 127.0.0.1 -U postgres -T template0 --locale=C -E {encoding} {encoding}"
            sandbox.check_output(f"{POSTGRES}/{createdb}", host=True)
            url = f"postgresql://postgres@127.0.0.1/{encoding}"
            script = f"from flurm.accounting.history.database import Database; Database({url!r})"
            stderr = sandbox.try_run(f'{sys.executable} -c "{script}"', host=True).stderr
            assert f"encoding {encoding} cannot represent all job names" in stderr


@pytest.mark.keys("AccountingStorageBackupHost")
@thorough_only
def test_controller_queues_events_until_backup_dbd_starts():
    with AccountingSandbox(
        Deployment("flurmdbd", "sqlite", "flurm"), conf=("AccountingStorageBackupHost=127.0.0.2",)
    ) as sandbox:
        sandbox.check_output("srun true")
        kill_and_wait(sandbox, DBD_PID, "KILL")
        sandbox.check_output("srun true")
        sandbox.wait_until("flurm status --config /mnt/cluster/flurm.toml | grep -q 'accounting daemon'")
        kill_and_wait(sandbox, "$(pgrep -f 'flurm [f]oreground')", "KILL")
        spawn_daemon(sandbox, "flurm")
        lines = "DbdBackupHost=ctl\\nDbdAddr=127.0.0.2\\nCommunicationParameters=NoInAddrAny"
        sandbox.check_output(
            f"{EXPORT_CONF}; sed -i 's/DbdHost=ctl/DbdHost=other\\n{lines}/' /etc/slurm/slurmdbd.conf; flurmdbd"
        )
        await_completed(sandbox, 2)


@thorough_only
def test_duplicate_cluster_name_is_rejected_and_deleted_cluster_reregisters():
    with AccountingSandbox(Deployment("flurmdbd", "sqlite", "flurm")) as sandbox:
        other_conf = (
            "sed 's/=6817/=6827/; s/17003-17004/18003-18004/; s/17001-17002/18001-18002/' /etc/slurm/slurm.conf"
        )
        sandbox.check_output(f"{other_conf} > other.conf; mkdir -p /mnt/cluster/state")
        sandbox.spawn(["slurmctld", "-D", "-f", "/mnt/root/other.conf"], "/mnt/cluster/ctld.out.log")
        sandbox.wait_until("grep -q 'already has another controller' /mnt/cluster/dbd.log")
        sandbox.check_output("srun true")
        await_completed(sandbox, 1)
        kill_and_wait(sandbox, "$(cat /mnt/cluster/slurmctld.pid)", "KILL")
        sandbox.check_output(
            "rm -r /mnt/cluster/state/*; sed -i s/testc/other/ other.conf; slurmctld -f $PWD/other.conf"
        )
        both_registered = "[ $(sacctmgr -nP list cluster format=controlport | paste -sd,) = 6827,6817 ]"
        sandbox.wait_until(both_registered)
        sandbox.check_output(
            "sbatch -M other -p down --wrap true; sacctmgr -i delete cluster testc; sleep 1; srun true"
        )
        sandbox.wait_until(both_registered)
        sandbox.wait_until("[ $(sacct -LanPX -S now-1hour -o cluster | sort | paste -sd,) = other,testc,testc ]")


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_slurmctld_receives_updates_and_its_jobs_appear_in_sreport(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    conf = ("AccountingStorageEnforce=limits,qos", "AccountingStorageTRES=license/x", "Licenses=x:1")
    with AccountingSandbox(Deployment("flurmdbd", "sqlite", "slurmctld", "slurmd"), release, conf) as sandbox:

        def state_after(args):
            """Run a sacctmgr command and return slurmctld's associations and licenses."""
            return sandbox.check_output(
                f"sacctmgr -i {args} > /dev/null && scontrol -o show assoc_mgr && scontrol show lic"
            )

        sandbox.check_output("sacctmgr -i add account physics; sacctmgr -i add user bob account=physics")
        assert state_after("modify account physics set maxtres=cpu=77").count("MaxTRESPJ=cpu=77") == 2
        # A new daemon, which slurmctld has never contacted.
        sandbox.check_output(f"{EXPORT_CONF}; flurmdbd", host=True)
        assert "cpu=77" not in state_after("modify account physics set maxtres=cpu=-1")
        controller = "$(cat /mnt/cluster/slurmctld.pid)"
        sandbox.check_output(f"kill -STOP {controller}; sacctmgr -i add qos one; timeout 4 sacctmgr -i add qos two")
        sandbox.check_output(f"kill -CONT {controller}")
        sandbox.wait_until("scontrol show assoc_mgr | grep -q QOS=two")
        assert "UserName=alice(1001) Partition" in state_after("modify user bob set newname=alice")
        assert "Total=5" in state_after("add resource m count=10 type=license cluster=testc percentallowed=50")
        sandbox.check_output("srun -L x -c2 sleep 2", "alice")
        await_completed(sandbox, 1)
        sandbox.check_output("sacctmgr -i rollup now-1hour now+1hour")
        seconds = int(sandbox.check_output("sacct -anX -S now-1hour -o elapsedraw"))
        report = "sreport -nP -t seconds -T cpu,license/x user top start=now-2hours end=now+2hours format=login,used"
        late_zone = f"TZ=LATE-0:{(45 - time.gmtime().tm_min) % 60:02}"  # sreport omits an hour that is not half over.
        assert sandbox.check_output(f"{late_zone} {report}") == f"alice|{2 * seconds}\nalice|{seconds}\n"
        assert state_after("delete user alice").count("UserName=alice") == 0
        sandbox.check_output("sacctmgr -i add user alice,bob account=physics")
        sandbox.check_output(f"python -m tests.support.accounting.sample_history {release}", host=True)
        assert "job10" in sandbox.check_output("sacctmgr -i list runawayjobs")
        assert "No runaway jobs" in sandbox.check_output("sacctmgr list runawayjobs")


QUERY_SCRIPT = f"""
sacctmgr -P list assoc; sacctmgr -P list qos; sacctmgr -P list user withcoord; sacctmgr -P list resource withclusters
sacctmgr -P list federation
sacctmgr -P list wckey | sort; sacctmgr -P list events {SPAN}; sacctmgr -P list transactions; sacct -j 1 -B
sacct -DP -j 1,2,3,4,5,6,8,12,13 -o ALL
for span in '{SPAN}' 'start=2024-01-01 end=2024-03-01' 'start=2024-01-30T03:00 end=2024-02-01T17:00'; do
    for report in utilization AccountUtilizationByUser UserUtilizationByWCKey AccountUtilizationByQOS; do
        sreport -P -t seconds -T cpu,mem cluster $report $span
    done
done; true
"""


@pytest.mark.parametrize("release", ALL_RELEASES)
@thorough_only
def test_documented_migration_from_slurmdbd_preserves_query_results(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("slurmdbd", "mariadb"), release) as sandbox:
        for args in (
            "qos high preempt=normal maxwall=5 maxjobsperuser=3 usagefactor=1.5",
            "account physics,biology maxtres=cpu=9 qos+=high",
            "account optics parent=physics fairshare=parent",
            "user alice,bob,unknown account=physics,biology,optics defaultaccount=physics",
            "coordinator names=bob account=physics",
            "resource m count=10 type=license cluster=testc percentallowed=50",
            "federation far clusters=testc",
        ):
            sandbox.check_output(f"sacctmgr -i add {args}")
        sandbox.check_output(f"python -m tests.support.accounting.sample_history {release}", host=True)
        sandbox.check_output("sacctmgr -i rollup 2024-01-30 2024-03-01")
        before = sandbox.check_output(QUERY_SCRIPT)
        section = read_section("docs/administration/accounting.md", "flurmdbd")
        commands = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1]
        stop, *rest, last = commands.replace("/usr/local/sbin", "/mnt/sbin").splitlines()
        assert "flurm import" in sandbox.try_run(f"{EXPORT_CONF}; flurmdbd", host=True).stderr
        assert sandbox.check_output(QUERY_SCRIPT) == before
        sandbox.check_output(stop)
        sandbox.wait_until("! sacctmgr list tres")
        assert "flurm import" in sandbox.try_run(f"{EXPORT_CONF}; flurmdbd", host=True).stderr
        output = sandbox.check_output("\n".join([f"set -e; {EXPORT_CONF}", *rest]), host=True)
        assert "14 jobs" in output and "1 federations" in output
        assert "testc" in sandbox.check_output(last)
        assert sandbox.check_output(QUERY_SCRIPT) == before
        reimport = f"{EXPORT_CONF}; flurm import --accounting {MARIADB_URL}"
        assert "already" in sandbox.try_run(reimport, host=True).stderr
        assert json.loads(sandbox.check_output(f"{reimport} --dry-run --json", host=True))["taken"]["steps"] == 22
