"""flurmdbd among a site's scripts, with a database that goes away, and in slurmdbd's place."""

import json
import os
import re
import sys
import time

import pytest

from tests.accounting.office import DBD_ENV, MARIADB_URL, POSTGRES, REPO, Cast, Office, why_not
from tests.slurm.cluster import ALL_RELEASES
from tests.slurm.flurm_cluster import spawn
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
OWN = f"export FLURM_CONF={DBD_ENV['FLURM_CONF']}"
PID = "$(cat /mnt/cluster/dbd.pid)"
DATABASE_PID = "$(cat /mnt/db/*pid | head -1)"
ODD = "a'b%;\"\\🙂"
SPAN = "start=2024-01-30 end=2024-02-03"
TOGETHER = """
import multiprocessing, sys
from flurm.accounting.history.database import Database
with multiprocessing.Pool(4) as daemons:
    daemons.starmap(exec, [("Database(url)", {"Database": Database, "url": sys.argv[1]})] * 4, chunksize=1)
"""


def end(office, pid, how="TERM"):
    office.does(f"p={pid}; kill -{how} $p; while kill -0 $p; do sleep 0.05; done")


def await_completed(office, count):
    office.until(f'[ "$(sacct -anXDP -S now-1hour -o state | uniq -c | xargs)" = "{count} COMPLETED" ]')


@thorough_only
def test_it_is_started_told_and_ended_as_slurmdbd_is():
    with Office(Cast("flurmdbd")) as office:
        assert "killing old daemon" in office.tries(f"{OWN}; flurm slurmdbd -Rtestc -n 5 -v").stderr
        assert office.does(f"ps -o ni=,comm= {PID}; readlink /proc/{PID}/cwd").split() == [
            str(min(os.nice(0) + 5, 19)),
            "slurmdbd",
            "/mnt/cluster",
        ]
        office.does(f"echo PurgeJobAfter=3days >> /etc/slurm/slurmdbd.conf; rm /mnt/cluster/dbd.log; kill -HUP {PID}")
        office.until("sacctmgr show config | grep -q 'PurgeJobAfter *= 3 days' && [ -e /mnt/cluster/dbd.log ]")
        assert "DBD_GET_CONFIG" in office.does("sacctmgr show stats")
        assert "DBD_GET_CONFIG" not in office.does("sacctmgr -i clear stats; sacctmgr show stats")
        office.does("sacctmgr -i shutdown")
        office.until("[ ! -e /mnt/cluster/dbd.pid ]")


@thorough_only
@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
@pytest.mark.parametrize(("keeper", "controller"), [("flurmdbd", "slurmctld"), ("embedded", "flurm")])
def test_jobs_go_on_while_the_database_is_away_and_stand_in_it_once_afterwards(keeper, database, controller):
    with Office(Cast(keeper, database, controller, "slurmd")) as office:
        office.does("srun true")
        end(office, DATABASE_PID, "INT" if database == "postgresql" else "KILL")
        office.write("/mnt/root/name", ODD)
        office.does('srun true; srun -J "$(cat name)" true')
        assert "database cannot be used now" in office.tries("sacct").stderr
        if keeper == "flurmdbd":
            office.until("sdiag | grep -q 'DBD Agent queue size: 0'")
            end(office, PID, "KILL")
            office.does(f"{OWN}; flurmdbd")
        office.start_database()
        await_completed(office, 3)
        assert office.does('flurm sacct -nPX -S now-1day --name "$(cat name)" -o jobname') == f"{ODD}\n"
        assert office.does("sacct -n --name '%'") == ""
        assert ODD in office.does('flurm sacctmgr -iQ add account "$(cat name)"; sacctmgr -P list account')


@thorough_only
@pytest.mark.parametrize(
    ("database", "url"), [("postgresql", "postgresql://postgres@127.0.0.1/postgres"), ("mariadb", MARIADB_URL)]
)
def test_daemons_that_start_together_on_an_empty_database_all_open_it(database, url):
    with Office(Cast("flurmdbd")) as office:
        office.cast = Cast("flurmdbd", database)
        office.does("mv /mnt/db /mnt/other")
        office.start_database()
        office.write("/mnt/root/open.py", TOGETHER)
        office.does(f"{sys.executable} open.py {url}", host=True, timeout_s=200)


@thorough_only
def test_a_database_of_postgresql_that_cannot_hold_every_name_is_refused():
    with Office(Cast("flurmdbd", "postgresql")) as office:
        for encoding in ("LATIN1", "SQL_ASCII"):
            make = f"createdb -h 127.0.0.1 -U postgres -T template0 --locale=C -E {encoding} {encoding}"
            office.does(f"{POSTGRES}/{make}", host=True)
            url = f"postgresql://postgres@127.0.0.1/{encoding}"
            opening = f"from flurm.accounting.history.database import Database; Database({url!r})"
            said = office.tries(f'{sys.executable} -c "{opening}"', host=True).stderr
            assert f"encoding {encoding} cannot represent all job names" in said


@pytest.mark.keys("AccountingStorageBackupHost")
@thorough_only
def test_a_controller_keeps_its_reports_until_the_backup_daemon_is_there():
    with Office(Cast("flurmdbd", "sqlite", "flurm"), conf=("AccountingStorageBackupHost=127.0.0.2",)) as office:
        office.does("srun true")
        end(office, PID, "KILL")
        office.does("srun true")
        office.until("flurm status --config /mnt/cluster/flurm.toml | grep -q 'accounting daemon'")
        end(office, "$(pgrep -f 'flurm [f]oreground')", "KILL")
        spawn(office, "flurm")
        lines = "DbdBackupHost=ctl\\nDbdAddr=127.0.0.2\\nCommunicationParameters=NoInAddrAny"
        office.does(f"{OWN}; sed -i 's/DbdHost=ctl/DbdHost=other\\n{lines}/' /etc/slurm/slurmdbd.conf; flurmdbd")
        await_completed(office, 2)


@thorough_only
def test_two_clusters_share_a_daemon_but_no_name_and_one_that_was_removed_comes_back():
    with Office(Cast("flurmdbd", "sqlite", "flurm")) as office:
        other = "sed 's/=6817/=6827/; s/17003-17004/18003-18004/; s/17001-17002/18001-18002/' /etc/slurm/slurm.conf"
        office.does(f"{other} > other.conf; mkdir -p /mnt/cluster/state")
        office.spawn(["slurmctld", "-D", "-f", "/mnt/root/other.conf"], "/mnt/cluster/ctld.out.log")
        office.until("grep -q 'already has another controller' /mnt/cluster/dbd.log")
        office.does("srun true")
        await_completed(office, 1)
        end(office, "$(cat /mnt/cluster/slurmctld.pid)", "KILL")
        office.does("rm -r /mnt/cluster/state/*; sed -i s/testc/other/ other.conf; slurmctld -f $PWD/other.conf")
        both = "[ $(sacctmgr -nP list cluster format=controlport | paste -sd,) = 6827,6817 ]"
        office.until(both)
        office.does("sbatch -M other -p down --wrap true; sacctmgr -i delete cluster testc; sleep 1; srun true")
        office.until(both)
        office.until("[ $(sacct -LanPX -S now-1hour -o cluster | sort | paste -sd,) = other,testc,testc ]")


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_slurmctld_hears_of_every_change_and_its_jobs_are_in_the_reports(release):
    if reason := why_not(release):
        pytest.skip(reason)
    conf = ("AccountingStorageEnforce=limits,qos", "AccountingStorageTRES=license/x", "Licenses=x:1")
    with Office(Cast("flurmdbd", "sqlite", "slurmctld", "slurmd"), release, conf) as office:

        def after(words):
            return office.does(f"sacctmgr -i {words} > /dev/null && scontrol -o show assoc_mgr && scontrol show lic")

        office.does("sacctmgr -i add account physics; sacctmgr -i add user bob account=physics")
        assert after("modify account physics set maxtres=cpu=77").count("MaxTRESPJ=cpu=77") == 2
        office.does(f"{OWN}; flurmdbd", host=True)  # another one, to which slurmctld has not said a word
        assert "cpu=77" not in after("modify account physics set maxtres=cpu=-1")
        controller = "$(cat /mnt/cluster/slurmctld.pid)"
        office.does(f"kill -STOP {controller}; sacctmgr -i add qos one; timeout 4 sacctmgr -i add qos two")
        office.does(f"kill -CONT {controller}")
        office.until("scontrol show assoc_mgr | grep -q QOS=two")
        assert "UserName=alice(1001) Partition" in after("modify user bob set newname=alice")
        assert "Total=5" in after("add resource m count=10 type=license cluster=testc percentallowed=50")
        office.does("srun -L x -c2 sleep 2", "alice")
        await_completed(office, 1)
        office.does("sacctmgr -i rollup now-1hour now+1hour")
        seconds = int(office.does("sacct -anX -S now-1hour -o elapsedraw"))
        report = "sreport -nP -t seconds -T cpu,license/x user top start=now-2hours end=now+2hours format=login,used"
        late = f"TZ=LATE-0:{(45 - time.gmtime().tm_min) % 60:02}"  # sreport leaves out an hour that is not half over
        assert office.does(f"{late} {report}") == f"alice|{2 * seconds}\nalice|{seconds}\n"
        assert after("delete user alice").count("UserName=alice") == 0
        office.does("sacctmgr -i add user alice,bob account=physics")
        office.does(f"python -m tests.accounting.past {release}", host=True)
        assert "job10" in office.does("sacctmgr -i list runawayjobs")
        assert "No runaway jobs" in office.does("sacctmgr list runawayjobs")


LOOK = f"""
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
def test_a_site_moves_from_slurmdbd_as_written_and_every_answer_stays(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(Cast("slurmdbd", "mariadb"), release) as office:
        for words in (
            "qos high preempt=normal maxwall=5 maxjobsperuser=3 usagefactor=1.5",
            "account physics,biology maxtres=cpu=9 qos+=high",
            "account optics parent=physics fairshare=parent",
            "user alice,bob,unknown account=physics,biology,optics defaultaccount=physics",
            "coordinator names=bob account=physics",
            "resource m count=10 type=license cluster=testc percentallowed=50",
            "federation far clusters=testc",
        ):
            office.does(f"sacctmgr -i add {words}")
        office.does(f"python -m tests.accounting.past {release}", host=True)
        office.does("sacctmgr -i rollup 2024-01-30 2024-03-01")
        before = office.does(LOOK)
        commands = re.search(r"```sh\n(.*?)```", (REPO / "docs/administration/flurmdbd.md").read_text(), re.DOTALL)[1]
        stop, *rest, last = commands.replace("/usr/local/sbin", "/mnt/sbin").splitlines()
        assert "flurm import" in office.tries(f"{OWN}; flurmdbd", host=True).stderr
        assert office.does(LOOK) == before
        office.does(stop)
        office.until("! sacctmgr list tres")
        assert "flurm import" in office.tries(f"{OWN}; flurmdbd", host=True).stderr
        told = office.does("\n".join([f"set -e; {OWN}", *rest]), host=True)
        assert "14 jobs" in told and "1 federations" in told
        assert "testc" in office.does(last)
        assert office.does(LOOK) == before
        again = f"{OWN}; flurm import --accounting {MARIADB_URL}"
        assert "already" in office.tries(again, host=True).stderr
        assert json.loads(office.does(f"{again} --dry-run --json", host=True))["taken"]["steps"] == 22
