"""`flurm doctor` and daemon startup on hosts that share slurm.conf but have separate users and files."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import flurm
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.auth_sandboxes import sandbox_for
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, CommandResult, Sandbox
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

FLURM = PROGRAMS / "flurm"
SITE_CONF = f"""\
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
        box.expose_paths(FLURM, Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        box.run("mount -t tmpfs none /var/lib")
        box.write("/etc/slurm/slurm.conf", SITE_CONF)
        yield box


def run_on_host(box: Sandbox, host: str, command: str) -> CommandResult:
    return box.run(["unshare", "--mount", "--uts", "bash", "-c", f"hostname {host}; {command}"])


def run_doctor(box: Sandbox, host: str, setup: str = ":") -> list[str]:
    """Run `flurm doctor` on a host and return its findings as "level area text" strings."""
    report = json.loads(run_on_host(box, host, f"{setup}; {FLURM} doctor --json").stdout)
    return [f"{finding['level']} {finding['area']} {finding['text']}" for finding in report["findings"]]


@thorough_only
def test_doctor_checks_never_started_controller_using_slurm_conf(box: Sandbox) -> None:
    findings = run_doctor(box, "ctl")
    assert "ok ports the required ports are available: 7000 (slurmctld_port)" in findings
    assert "failure config JobSubmitPlugins=lua: /etc/slurm/job_submit.lua: No such file or directory" in findings
    assert any(f"state_dir {CLUSTER_DIR}/state/flurm" in finding for finding in findings)


@thorough_only
def test_doctor_checks_node_using_slurm_conf(box: Sandbox) -> None:
    box.write("/etc/slurm/cgroup.conf", "ConstrainRAMSpace=yess\n")
    findings = run_doctor(box, "n1", WITHOUT_BOB)
    assert "ok ports the required ports are available: 7001 (slurmd_port)" in findings
    assert "failure config SlurmUser=bob: there is no such user on this host" in findings
    assert any(finding.startswith("failure config /etc/slurm/cgroup.conf:1") for finding in findings)
    assert not [finding for finding in findings if "state_dir" in finding or "job_submit" in finding]


@thorough_only
def test_doctor_accepts_port_held_by_slurmd(box: Sandbox) -> None:
    assert run_on_host(box, "n1", f"{FLURM} slurmd").exit == 0
    box.write("/etc/slurm/slurm.conf", SITE_CONF.replace("/spool", "/another"))
    assert any(finding.startswith("ok ports slurmd_port 7001 is held by slurmd") for finding in run_doctor(box, "n1"))


@thorough_only
def test_doctor_names_config_file_on_login_host(box: Sandbox) -> None:
    assert run_doctor(box, "login")[0] == "ok config /etc/slurm/slurm.conf"


def test_slurmd_refuses_to_start_if_slurm_user_is_unknown(box: Sandbox) -> None:
    result = run_on_host(box, "n1", f"{WITHOUT_BOB}; {FLURM} slurmd")
    assert result.exit == 1
    assert "SlurmUser=bob: there is no such user on this host" in result.stderr


def test_client_reports_unreadable_slurm_conf(box: Sandbox) -> None:
    box.run("chmod 600 /etc/slurm/slurm.conf")
    result = box.run(f"{FLURM} sinfo", "alice")
    assert (result.stderr, result.exit) == (
        "sinfo: fatal: /etc/slurm/slurm.conf: cannot read the file: Permission denied\n",
        1,
    )


def test_client_config_warns_that_slurm_conf_is_another_cluster(box: Sandbox) -> None:
    assert "not the cluster in /etc/slurm/slurm.conf" in box.run(f"{FLURM} client-config", "alice").stderr


PLAIN_CONF = SITE_CONF.partition("JobSubmitPlugins")[0] + "NodeName=first NodeHostname=n1 Port=7001\n"
SLURMDBD_CONF = (
    f"DbdHost=db\nDbdPort=7002\nSlurmUser=bob\nStorageLoc=sqlite:////mnt/bob/db\nLogFile={CLUSTER_DIR}/dbd.log\n"
)
HOSTS = {"slurmctld": "ctl", "slurmd": "n1", "slurmdbd": "db"}
CREATE_SLURMDBD_TABLE = "import sqlite3; sqlite3.connect('/mnt/bob/other').execute('create table acct_coord_table (a)')"
NOT_IMPORTED = (
    f'{sys.executable} -c "{CREATE_SLURMDBD_TABLE}"; chown bob /mnt/bob/other; sed -i s,bob/db,bob/other, slurmdbd.conf'
)
WITH_OPEN_KEY = "echo AuthType=auth/slurm | tee -a slurm.conf slurmdbd.conf; install -m 644 slurm.conf slurm.key"
WITH_HOOK = "echo JobSubmitPlugins=python >> slurm.conf; echo"
TLS = f"{CLUSTER_DIR}/state/flurm/tls"
WITH_CERTIFICATES = f"{FLURM} cert bootstrap --cluster site /mnt/made ctl other; mkdir -p {TLS}; cp /mnt/made"
MISCONFIGURATIONS = [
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


def start_daemon(box: Sandbox, daemon: str) -> str:
    """Start a daemon with a valid configuration and return its PID."""
    box.run(f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge")
    box.write("/etc/slurm/slurm.conf", PLAIN_CONF)
    box.write("/etc/slurm/slurmdbd.conf", SLURMDBD_CONF, mode=0o600)
    assert run_on_host(box, HOSTS[daemon], f"{FLURM} {daemon}").exit == 0
    return box.run(f"pgrep -x {daemon}").stdout


@thorough_only
@pytest.mark.parametrize(
    ("daemon", "mistake", "message"),
    [
        pytest.param(
            *finding, id=f"{finding[0]} {finding[2]}", marks=[thorough_only] * (finding != MISCONFIGURATIONS[0])
        )
        for finding in MISCONFIGURATIONS
    ],
)
def test_misconfigured_daemon_leaves_old_daemon_running(box: Sandbox, daemon, mistake, message) -> None:
    old_pid = start_daemon(box, daemon)
    box.run(f"cd /etc/slurm; {mistake}")
    result = run_on_host(box, HOSTS[daemon], f"{FLURM} {daemon}")
    assert (result.exit, message in result.stderr) == (1, True), result.stderr
    assert "killing" not in result.stderr
    assert box.run(f"kill -0 {old_pid}").exit == 0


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
def test_valid_daemon_replaces_old_daemon(box: Sandbox, daemon, change) -> None:
    old_pid = start_daemon(box, daemon)
    assert box.run(f"cd /etc/slurm; {change}").exit == 0
    result = run_on_host(box, HOSTS[daemon], f"{FLURM} {daemon}")
    assert (result.exit, f"killing old daemon [{old_pid.strip()}]" in result.stderr) == (0, True), result.stderr


@thorough_only
@pytest.mark.keys("SlurmctldParameters.no_quick_restart")
def test_no_quick_restart_keeps_the_running_controller_unless_overridden(box: Sandbox) -> None:
    old_pid = start_daemon(box, "slurmctld")
    box.run("echo SlurmctldParameters=no_quick_restart >> /etc/slurm/slurm.conf")
    refused = run_on_host(box, "ctl", f"{FLURM} slurmctld")
    assert (refused.exit, "no_quick_restart is set" in refused.stderr) == (1, True), refused.stderr
    assert f"killing old daemon [{old_pid.strip()}]" in run_on_host(box, "ctl", f"{FLURM} slurmctld -i").stderr


@thorough_only
def test_job_submit_startup_check_does_not_run_as_root(box: Sandbox) -> None:
    start_daemon(box, "slurmctld")
    box.run(f"cd /etc/slurm; {WITH_HOOK} 'import os; raise ValueError(os.getresuid())' > job_submit.py")
    bob = int(box.run("id -u bob").stdout)
    assert str((bob, bob, bob)) in run_on_host(box, "ctl", f"{FLURM} slurmctld").stderr


@thorough_only
def test_misconfigured_flurmd_does_not_replace_old_daemon(box: Sandbox) -> None:
    old_pid = start_daemon(box, "slurmd")
    box.write("/mnt/flurm.toml", '[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\n')
    box.write("/etc/slurm/plugstack.conf", "required /mnt/none.so\n")
    result = run_on_host(box, "n1", f"{PROGRAMS}/flurmd -D -f /mnt/flurm.toml -N first --replace")
    assert (result.exit, "/mnt/none.so" in result.stderr) == (1, True), result.stderr
    assert box.run(f"kill -0 {old_pid}").exit == 0


@thorough_only
@pytest.mark.parametrize("before", ["rm /etc/slurm/slurm.conf", pytest.param(":", marks=thorough_only)])
def test_doctor_checks_accounting_host_using_slurmdbd_conf(box: Sandbox, before: str) -> None:
    box.write("/etc/slurm/slurmdbd.conf", SLURMDBD_CONF, mode=0o600)
    findings = run_doctor(box, "db", f"{before}; {WITHOUT_BOB}")
    assert findings[:2] == [
        "ok config /etc/slurm/slurmdbd.conf",
        "failure config SlurmUser=bob: there is no such user on this host",
    ]
    assert "ok ports the required port is available: 7002 (DbdPort)" in findings
    assert not [finding for finding in findings if "no controller is running" in finding or "slurmctld_port" in finding]


@thorough_only
def test_doctor_reports_invalid_slurmdbd_conf_only_on_dbd_host(box: Sandbox) -> None:
    box.write("/etc/slurm/slurmdbd.conf", SLURMDBD_CONF, mode=0o644)
    assert "chmod 600" in run_doctor(box, "db")[0]
    assert not [finding for finding in run_doctor(box, "login") if "slurmdbd.conf" in finding]
    assert "DbdHost" in run_doctor(box, "db", "sed -i s/DbdHost/DbdHots/ /etc/slurm/slurmdbd.conf")[0]


@thorough_only
def test_doctor_checks_controller_and_slurmdbd_on_same_host(box: Sandbox) -> None:
    box.write("/etc/slurm/slurmdbd.conf", SLURMDBD_CONF.replace("DbdHost=db", "DbdHost=localhost"), mode=0o600)
    findings = run_doctor(box, "ctl")
    assert {
        "ok ports the required port is available: 7002 (DbdPort)",
        "ok ports the required ports are available: 7000 (slurmctld_port)",
    } <= {*findings}
    assert len(findings) == len({*findings})
    assert box.run("ls /mnt/bob/db").exit != 0


@thorough_only
def test_doctor_checks_running_slurmdbd_and_its_database(box: Sandbox) -> None:
    start_daemon(box, "slurmdbd")
    findings = run_doctor(box, "db", "rm /etc/slurm/slurm.conf")
    assert [finding for finding in findings if not finding.startswith("ok ")] == []
    assert any(finding.startswith("ok ports DbdPort 7002 is held by slurmdbd") for finding in findings)
    findings = run_doctor(box, "db", f"cd /etc/slurm; {NOT_IMPORTED}")
    assert "failure database this database contains slurmdbd's data" in findings
    findings = run_doctor(box, "db", "chmod 0 /mnt/bob/other")
    assert any(finding.startswith("warning database") and "unable to open" in finding for finding in findings)


@thorough_only
def test_doctor_reports_no_failure_with_real_slurmdbd() -> None:
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("slurmdbd", "mariadb")) as cluster:
        findings = run_doctor(cluster, "ctl", f"cp {MUNGE_KEY} /etc/munge")
        assert "note database this database contains slurmdbd's data" in findings
        findings += run_doctor(cluster, "ctl", "echo ArchiveScript=/bin/true >> /etc/slurm/slurmdbd.conf")
        assert any(finding.startswith("note config") and "ArchiveScript" in finding for finding in findings)
        assert [
            finding for finding in findings if finding.startswith("failure") and "no controller" not in finding
        ] == []
