"""Tests of administrative changes with Slurm's clients, real daemons and real databases."""

import json

import pytest

from tests.support.accounting import sandbox as sandboxes
from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
CHANGES = (
    ("add account lab", "-A lab", False),
    ("add user alice account=lab", "-A lab", True),
    ("modify account lab set maxsubmitjobs=0", "", False),
    ("modify user alice set maxsubmitjobs=9", "", True),
    ("add qos high", "-q high", False),
    ("modify account lab set qos+=high", "-q high", True),
    ("modify qos high set maxsubmitjobs=0", "-q high", False),
    ("modify user alice set newname=other", "", False),
    ("modify user other set newname=alice", "", True),
    ("delete user alice", "", False),
)
"""A sacctmgr command, the options of alice's next job, and whether that job is accepted."""


@thorough_only
@pytest.mark.parametrize(("backend", "release"), [("flurmdbd", "26.05"), ("slurmdbd", "26.05"), ("slurmdbd", "22.05")])
def test_change_is_in_force_when_sacctmgr_returns(backend, release):
    conf = ("AccountingStorageEnforce=associations,limits,qos",)
    with AccountingSandbox(Deployment(backend, "mariadb", "flurm", "slurmd"), release, conf, ("n1",)) as sandbox:
        for change, options, is_accepted in CHANGES:
            sandbox.check_output(f"sacctmgr -i {change}")
            result = sandbox.try_run(f"sbatch --test-only {options} --wrap true", "alice")
            assert (result.exit == 0) == is_accepted, (change, result.stderr)
        assert "cannot copy a change" not in sandbox.logs()


@thorough_only
def test_frozen_controller_does_not_block_sacctmgr_and_catches_up():
    with AccountingSandbox(Deployment("flurmdbd", controller="slurmctld"), "26.05", nodes=()) as sandbox:
        pid = sandbox.check_output("pgrep -ox slurmctld", host=True).strip()
        sandbox.check_output(f"kill -STOP {pid}; for n in $(seq 20); do sacctmgr -i add account a$n || exit; done")
        sandbox.check_output(f"kill -CONT {pid}")
        sandbox.wait_until("scontrol show assoc_mgr flags=assoc | grep -q Account=a20")


@thorough_only
@pytest.mark.parametrize(
    ("database", "location"), [("mariadb", "new-db"), ("postgresql", "postgresql://postgres@127.0.0.1/new-db")]
)
def test_flurmdbd_creates_its_database_and_preserves_case(monkeypatch, database, location):
    monkeypatch.setitem(sandboxes.STORAGE_LOCATIONS, database, location)
    monkeypatch.setattr(sandboxes, "DBD_CONF", f"{sandboxes.DBD_CONF}Parameters=PreserveCaseUser\n")
    with AccountingSandbox(Deployment("flurmdbd", database), "26.05") as sandbox:
        sandbox.check_output("sacctmgr -i add user MiXed account=root")
        sandbox.check_output(
            "SLURM_CONF=/etc/slurm/slurm.conf flurm sacctmgr -i add user OTher account=root", host=True
        )
        assert sandbox.check_output("sacctmgr -nP list user mixed,other format=user").split() == ["MiXed", "OTher"]


@thorough_only
@pytest.mark.parametrize("release", ["24.11", "26.05"])
def test_slurmrestd_posts_records_for_new_users_and_deletes_clusters(release):
    def request(method, path, **body):
        data = f"-H 'Content-Type: application/json' -d '{json.dumps(body)}'" if body else ""
        command = f"curl -s --unix-socket /mnt/bob/rest -X {method} {data} http://localhost/slurmdb/v0.0.42/{path}"
        response = json.loads(sandbox.check_output(command, "bob", host=True))
        assert response["errors"] == []
        return response

    with AccountingSandbox(Deployment("flurmdbd"), release) as sandbox:
        sandbox.check_output("sacctmgr -i add user bob account=root adminlevel=admin")
        env = {"SLURMRESTD_SECURITY": "disable_unshare_sysv,disable_unshare_files"}
        sandbox.spawn(["slurmrestd", "-a", "rest_auth/local", "unix:/mnt/bob/rest"], "/mnt/bob/log", "bob", env, True)
        sandbox.wait_until("[ -S /mnt/bob/rest ]")
        request("POST", "associations", associations=[{"account": "root", "cluster": "testc", "user": "one"}])
        request("POST", "wckeys", wckeys=[{"name": "key", "cluster": "testc", "user": "two"}])
        request("POST", "users", users=[{"name": "one"}, {"name": "two", "default": {"wckey": "key"}}])
        users = sandbox.check_output("sacctmgr -nP list user one,two format=user,defaultaccount,defaultwckey")
        assert users.split() == ["one|root|", "two||key"]
        request("POST", "clusters", clusters=[{"name": "other"}])
        request("DELETE", "cluster/other")
        assert request("GET", "cluster/other")["clusters"] == []
        assert [cluster["name"] for cluster in request("GET", "clusters")["clusters"]] == ["testc"]
        assert sandbox.check_output("sacctmgr -nP list cluster withdeleted format=cluster").split() == ["testc"]


@thorough_only
def test_shutdown_reaches_down_node():
    with AccountingSandbox(Deployment("embedded", controller="flurm", nodes="slurmd"), nodes=("n1",)) as sandbox:
        sandbox.check_output("pgrep -x slurmd && scontrol update node=n1 state=down reason=test && scontrol shutdown")
        sandbox.wait_until("! pgrep -x slurmd")


@thorough_only
def test_import_preserves_case(monkeypatch):
    monkeypatch.setattr(sandboxes, "DBD_CONF", f"{sandboxes.DBD_CONF}Parameters=PreserveCaseUser\n")
    with AccountingSandbox(Deployment("slurmdbd", "mariadb")) as sandbox:
        sandbox.check_output("sacctmgr -i add user MiXed account=root")
        sandboxes.kill_and_wait(sandbox, sandboxes.DBD_PID)
        conf = sandboxes.DBD_ENV["FLURM_CONF"]
        sandbox.check_output(f"FLURM_CONF={conf} flurm import --accounting {sandboxes.MARIADB_URL}")
        sandbox.start_dbd("flurmdbd")
        assert sandbox.check_output("sacctmgr -nP list user mixed withassoc format=user,account") == "MiXed|root\n"
