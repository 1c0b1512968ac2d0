"""A site whose hosts have one slurm.conf, and otherwise only what is their own: names, users and files."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.accounting.office import Cast, Office, why_not
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Outcome, Sandbox
from tests.slurm.test_credential_types import sandbox_for
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

FLURM = PROGRAMS / "flurm"
SITE = f"""\
ClusterName=site
SlurmctldHost=ctl
SlurmctldPort=7000
SlurmUser=bob
StateSaveLocation={CLUSTER_DIR}/state
SlurmdSpoolDir={CLUSTER_DIR}/spool
SlurmdLogFile={CLUSTER_DIR}/slurmd.log
JobSubmitPlugins=lua
TopologyPlugin=topology/tree
BurstBufferType=burst_buffer/lua
NodeName=first NodeHostname=n1 Port=7001
PartitionName=all Nodes=ALL Default=YES
"""
WITHOUT_BOB = "grep -v ^bob: /etc/passwd > /mnt/few; mount --bind /mnt/few /etc/passwd"


@pytest.fixture
def box() -> Iterator[Sandbox]:
    with sandbox_for("22.05") as box:
        box.open_to_others(FLURM, Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        box.run("mount -t tmpfs none /var/lib")
        box.write("/etc/slurm/slurm.conf", SITE)
        yield box


def on(box: Sandbox, host: str, command: str) -> Outcome:
    return box.run(["unshare", "--mount", "--uts", "bash", "-c", f"hostname {host}; {command}"])


def doctor_on(box: Sandbox, host: str, before: str = ":") -> list[str]:
    report = json.loads(on(box, host, f"{before}; {FLURM} doctor --json").stdout)
    return [f"{each['level']} {each['area']} {each['text']}" for each in report["findings"]]


def test_the_doctor_looks_at_a_controller_that_has_never_run_by_the_sites_file(box: Sandbox) -> None:
    said = doctor_on(box, "ctl")
    assert "ok ports the required ports are available: 7000 (slurmctld_port)" in said
    assert "failure config JobSubmitPlugins=lua: /etc/slurm/job_submit.lua: No such file or directory" in said
    assert any(f"state_dir {CLUSTER_DIR}/state/flurm" in each for each in said)


def test_the_doctor_looks_at_a_node_by_the_sites_file(box: Sandbox) -> None:
    box.write("/etc/slurm/cgroup.conf", "ConstrainRAMSpace=yess\n")
    said = doctor_on(box, "n1", WITHOUT_BOB)
    assert "ok ports the required ports are available: 7001 (slurmd_port)" in said
    assert "failure config SlurmUser=bob: there is no such user on this host" in said
    assert any(each.startswith("failure config /etc/slurm/cgroup.conf:1") for each in said)
    assert not [each for each in said if "state_dir" in each or "job_submit" in each]


def test_the_doctor_takes_no_offence_at_the_slurmd_that_serves_a_node(box: Sandbox) -> None:
    assert on(box, "n1", f"{FLURM} slurmd").exit == 0
    box.write("/etc/slurm/slurm.conf", SITE.replace("/spool", "/another"))
    assert any(each.startswith("ok ports slurmd_port 7001 is held by slurmd") for each in doctor_on(box, "n1"))


def test_the_doctor_names_the_file_that_a_login_host_goes_by(box: Sandbox) -> None:
    assert doctor_on(box, "login")[0] == "ok config /etc/slurm/slurm.conf"


def test_a_node_that_would_take_no_order_of_its_controller_does_not_start(box: Sandbox) -> None:
    done = on(box, "n1", f"{WITHOUT_BOB}; {FLURM} slurmd")
    assert done.exit == 1
    assert "SlurmUser=bob: there is no such user on this host" in done.stderr


def test_a_user_is_told_of_a_slurm_conf_that_he_may_not_read(box: Sandbox) -> None:
    box.run("chmod 600 /etc/slurm/slurm.conf")
    done = box.run(f"{FLURM} sinfo", "alice")
    assert (done.stderr, done.exit) == (
        "sinfo: fatal: /etc/slurm/slurm.conf: cannot read the file: Permission denied\n",
        1,
    )


def test_client_config_says_that_it_is_not_the_sites(box: Sandbox) -> None:
    assert "not the cluster in /etc/slurm/slurm.conf" in box.run(f"{FLURM} client-config", "alice").stderr


PLAIN = SITE.partition("JobSubmitPlugins")[0] + "NodeName=first NodeHostname=n1 Port=7001\n"
ACCOUNTING = (
    f"DbdHost=db\nDbdPort=7002\nSlurmUser=bob\nStorageLoc=sqlite:////mnt/bob/db\nLogFile={CLUSTER_DIR}/dbd.log\n"
)
HOSTS = {"slurmctld": "ctl", "slurmd": "n1", "slurmdbd": "db"}
OF_SLURMDBD = "import sqlite3; sqlite3.connect('/mnt/bob/other').execute('create table acct_coord_table (a)')"
NOT_IMPORTED = (
    f'{sys.executable} -c "{OF_SLURMDBD}"; chown bob /mnt/bob/other; sed -i s,bob/db,bob/other, slurmdbd.conf'
)
WITH_OPEN_KEY = "echo AuthType=auth/slurm | tee -a slurm.conf slurmdbd.conf; install -m 644 slurm.conf slurm.key"
WITH_HOOK = "echo JobSubmitPlugins=python >> slurm.conf; echo"
TLS = f"{CLUSTER_DIR}/state/flurm/tls"
WITH_CERTIFICATES = f"{FLURM} cert bootstrap --cluster site /mnt/made ctl other; mkdir -p {TLS}; cp /mnt/made"
SLIPS = [
    ("slurmd", "echo ConstrainRAMSpace=yess > cgroup.conf", "cgroup.conf:1"),
    ("slurmd", "echo Name=gpu Fiel=/dev/null > gres.conf", "gres.conf:1"),
    ("slurmd", "echo include plugstack.conf > plugstack.conf", "includes itself"),
    ("slurmd", "echo required /mnt/none.so > plugstack.conf", "/mnt/none.so"),
    ("slurmd", WITH_OPEN_KEY, "slurm.key"),
    ("slurmctld", "echo JobSubmitPlugins=lua >> slurm.conf; echo if > job_submit.lua", "job_submit.lua"),
    ("slurmctld", f"{WITH_HOOK} job_submit = print > job_submit.py; chmod 600 job_submit.py", "Permission denied"),
    ("slurmctld", f"{WITH_HOOK} 'import os; os._exit(3)' > job_submit.py", "status 3"),
    ("slurmctld", WITH_OPEN_KEY, "slurm.key"),
    ("slurmctld", "echo SlurmctldHost=other >> slurm.conf", "raft_ca"),
    ("slurmctld", f"{WITH_CERTIFICATES}/other/*.pem {TLS}", "is the certificate of"),
    ("slurmdbd", WITH_OPEN_KEY, "slurm.key"),
    ("slurmdbd", NOT_IMPORTED, "flurm import"),
]


def running(box: Sandbox, daemon: str) -> str:
    """The pid of one that was started on files that are right."""
    box.run(f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge")
    box.write("/etc/slurm/slurm.conf", PLAIN)
    box.write("/etc/slurm/slurmdbd.conf", ACCOUNTING, mode=0o600)
    assert on(box, HOSTS[daemon], f"{FLURM} {daemon}").exit == 0
    return box.run(f"pgrep -x {daemon}").stdout


@thorough_only
@pytest.mark.parametrize(
    ("daemon", "slip", "said"),
    [pytest.param(*each, id=f"{each[0]} {each[2]}", marks=[thorough_only] * (each != SLIPS[0])) for each in SLIPS],
)
def test_a_daemon_that_cannot_start_leaves_the_one_before_it_running(box: Sandbox, daemon, slip, said) -> None:
    before = running(box, daemon)
    box.run(f"cd /etc/slurm; {slip}")
    done = on(box, HOSTS[daemon], f"{FLURM} {daemon}")
    assert (done.exit, said in done.stderr) == (1, True), done.stderr
    assert "killing" not in done.stderr
    assert box.run(f"kill -0 {before}").exit == 0


@thorough_only
@pytest.mark.parametrize(
    ("daemon", "change"),
    [
        ("slurmd", "echo optional /mnt/none.so > plugstack.conf"),
        ("slurmctld", f"umask 077; {WITH_CERTIFICATES}/ctl/*.pem {TLS}"),
        ("slurmdbd", ":"),
        ("slurmdbd", "sed -i s,bob/db,nowhere/db, slurmdbd.conf"),
    ],
    ids=["optional plugin", "root's certificates", "same database", "database away"],
)
def test_a_daemon_that_can_start_takes_the_place_of_the_one_before_it(box: Sandbox, daemon, change) -> None:
    before = running(box, daemon)
    assert box.run(f"cd /etc/slurm; {change}").exit == 0
    done = on(box, HOSTS[daemon], f"{FLURM} {daemon}")
    assert (done.exit, f"killing old daemon [{before.strip()}]" in done.stderr) == (0, True), done.stderr


@thorough_only
def test_a_script_that_is_tried_beforehand_is_not_run_by_root(box: Sandbox) -> None:
    running(box, "slurmctld")
    box.run(f"cd /etc/slurm; {WITH_HOOK} 'import os; raise ValueError(os.getresuid())' > job_submit.py")
    bob = int(box.run("id -u bob").stdout)
    assert str((bob, bob, bob)) in on(box, "ctl", f"{FLURM} slurmctld").stderr


@thorough_only
def test_a_flurmd_that_cannot_start_replaces_none(box: Sandbox) -> None:
    before = running(box, "slurmd")
    box.write("/mnt/flurm.toml", '[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\n')
    box.write("/etc/slurm/plugstack.conf", "required /mnt/none.so\n")
    done = on(box, "n1", f"{PROGRAMS}/flurmd -D -f /mnt/flurm.toml -N first --replace")
    assert (done.exit, "/mnt/none.so" in done.stderr) == (1, True), done.stderr
    assert box.run(f"kill -0 {before}").exit == 0


@pytest.mark.parametrize("before", ["rm /etc/slurm/slurm.conf", pytest.param(":", marks=thorough_only)])
def test_the_doctor_looks_at_an_accounting_host_by_its_file(box: Sandbox, before: str) -> None:
    box.write("/etc/slurm/slurmdbd.conf", ACCOUNTING, mode=0o600)
    said = doctor_on(box, "db", f"{before}; {WITHOUT_BOB}")
    assert said[:2] == [
        "ok config /etc/slurm/slurmdbd.conf",
        "failure config SlurmUser=bob: there is no such user on this host",
    ]
    assert "ok ports the required port is available: 7002 (DbdPort)" in said
    assert not [each for each in said if "no controller is running" in each or "slurmctld_port" in each]


@thorough_only
def test_the_doctor_tells_of_a_refused_slurmdbd_conf_where_it_counts(box: Sandbox) -> None:
    box.write("/etc/slurm/slurmdbd.conf", ACCOUNTING, mode=0o644)
    assert "chmod 600" in doctor_on(box, "db")[0]
    assert not [each for each in doctor_on(box, "login") if "slurmdbd.conf" in each]
    assert "DbdHost" in doctor_on(box, "db", "sed -i s/DbdHost/DbdHots/ /etc/slurm/slurmdbd.conf")[0]


@thorough_only
def test_the_doctor_looks_at_both_daemons_of_a_host(box: Sandbox) -> None:
    box.write("/etc/slurm/slurmdbd.conf", ACCOUNTING.replace("DbdHost=db", "DbdHost=localhost"), mode=0o600)
    said = doctor_on(box, "ctl")
    assert {
        "ok ports the required port is available: 7002 (DbdPort)",
        "ok ports the required ports are available: 7000 (slurmctld_port)",
    } <= {*said}
    assert len(said) == len({*said})
    assert box.run("ls /mnt/bob/db").exit != 0


@thorough_only
def test_the_doctor_looks_at_a_slurmdbd_that_runs_and_at_its_database(box: Sandbox) -> None:
    running(box, "slurmdbd")
    said = doctor_on(box, "db", "rm /etc/slurm/slurm.conf")
    assert [each for each in said if not each.startswith("ok ")] == []
    assert any(each.startswith("ok ports DbdPort 7002 is held by slurmdbd") for each in said)
    said = doctor_on(box, "db", f"cd /etc/slurm; {NOT_IMPORTED}")
    assert "failure database this database contains slurmdbd's data" in said
    said = doctor_on(box, "db", "chmod 0 /mnt/bob/other")
    assert any(each.startswith("warning database") and "unable to open" in each for each in said)


@thorough_only
def test_the_doctor_finds_no_failure_in_a_site_that_keeps_slurms_slurmdbd() -> None:
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast("slurmdbd", "mariadb")) as office:
        said = doctor_on(office, "ctl", f"cp {MUNGE_KEY} /etc/munge")
        assert "note database this database contains slurmdbd's data" in said
        said += doctor_on(office, "ctl", "echo ArchiveScript=/bin/true >> /etc/slurm/slurmdbd.conf")
        assert any(each.startswith("note config") and "ArchiveScript" in each for each in said)
        assert [each for each in said if each.startswith("failure") and "no controller" not in each] == []
