"""Run the example of docs/administration/access.md with sshd, and check how sessions are handled."""

import re
import shlex

import pytest

from tests.support.pam_adopt.ssh_cluster import SshCluster
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, spawn_daemon
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH
from tests.support.transcripts import read_section
from tests.thorough import thorough_only

SECTION = read_section("docs/administration/access.md", "SSH to compute nodes")
CONF, AS_ROOT, AS_USER = re.findall(r"^```\w+\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL)
ADOPT = "account required pam_slurm_adopt.so action_adopt_failure=deny"
LIMITS_MEMORY = "JobAcctGatherParams=OverMemoryKill"

pytestmark = [
    thorough_only,
    pytest.mark.skipif(bool(chroots.unavailable_reason()), reason=str(chroots.unavailable_reason())),
]


class DocumentedCluster(SshCluster):
    """A cluster that is set up with the commands from the documentation."""

    def start(self, text, flurm, nodes) -> None:
        mounts = "for each in /var/lib /var/log /var/spool; do mount -t tmpfs -o mode=755 own $each; done"
        self.check_output(f"set -e; {mounts}; cp {MUNGE_KEY} /etc/munge/")
        self.sandbox.write("/etc/slurm/slurm.conf", CONF)
        self.set_pam_rules("")
        self.check_output(f"set -e; PATH={PROGRAMS}:{PATH}; {AS_ROOT}")


def test_documented_example_works():
    with DocumentedCluster("22.05", nodes=("n1",)) as site:
        refused, job, _, *pid_lines = site.check_output(f"PATH=/run:{PATH}; {AS_USER}", "alice").splitlines()
        assert (refused, job) == ("refused", "1")
        # sshd, the shell and scontrol.
        assert len([line for line in pid_lines if re.match(r"\d+ +1 +extern ", line)]) >= 3


class PrivateTmpCluster(SshCluster):
    """A cluster in which each job has a private /dev/shm."""

    def start(self, text, flurm, nodes) -> None:
        self.sandbox.write("/etc/slurm/job_container.conf", "BasePath=/mnt/private\nAutoBasePath=true\nDirs=/dev/shm\n")
        super().start(text, flurm, nodes)


@pytest.fixture(scope="module")
def site():
    conf = ("PrologFlags=X11", "ProctrackType=proctrack/pgid", "JobContainerType=job_container/tmpfs", LIMITS_MEMORY)
    with PrivateTmpCluster("22.05", *conf, f"Prolog={CLUSTER_DIR}/prolog") as site:
        site.sandbox.write(f"{CLUSTER_DIR}/prolog", "#!/bin/sh\n[ $SLURM_JOB_USER != bob ]\n", mode=0o755)
        site.set_pam_rules(ADOPT)
        yield site


@pytest.fixture
def job(site):
    """Start a job of alice whose batch script runs on n1, and yield its ID."""
    job = site.check_output("sbatch --parsable -N2 --mem 100 --wrap 'touch /dev/shm/mine; exec sleep 600'", "alice")
    site.wait_for_output("pgrep -xcf 'sleep 600'", "1")
    yield job
    site.check_output(f"scancel {job}")
    site.wait_for_output("squeue -h", "")


def log_in(site: SshCluster, command: str) -> None:
    """Start a background SSH session of alice on n1 that runs `command`."""
    site.check_output(f"/run/ssh n1 {shlex.quote(command)} < /dev/null > /dev/null 2>&1 &", "alice")


def test_session_is_listed_accounted_suspended_and_ended_with_job(site, job):
    site.check_output("/run/ssh n1 'setsid sleep 601 < /dev/null > /dev/null 2>&1 &'", "alice")
    log_in(site, "trap '' TERM HUP; (ulimit -t 1; while :; do :; done); exec sleep 602")
    site.wait_for_output("pgrep -xcf 'sleep 60[12]'", "2")
    detached, attached = (site.check_output(f"pgrep -xf 'sleep {seconds}'") for seconds in (601, 602))
    assert {detached, attached} <= set(
        site.check_output(f"scontrol listpids {job} | awk '/extern/ {{print $1}}'").split()
    )
    assert f"JobId={job} " in site.check_output(f"scontrol pidinfo {detached}")
    site.wait_for_output(f"sstat -nP -j {job}.extern -o maxrss | grep -c '^[1-9]'", "1", "alice")
    site.check_output(f"scancel --signal USR1 {job}; scontrol suspend {job}")
    site.wait_for_output(f"ps -o state= -p {detached},{attached}", "T\nT")
    site.check_output(f"scontrol resume {job}")
    site.wait_for_output(f"ps -o state= -p {detached},{attached}", "S\nS")
    site.check_output(f"scancel {job}")
    site.wait_for_output("squeue -h", "")
    assert site.run("pgrep -u alice -r S,R,T").stdout == ""
    # Exactly one second is printed without a fraction.
    about_a_second = "grep -cE 'COMPLETED.00:0(0.[4-9]|1.[0-4]|0:01$)'"
    site.wait_for_output(f"{PROGRAMS}/flurm sacct -nP -j {job}.extern -o state,totalcpu | {about_a_second}", "1")


def test_session_over_memory_limit_is_killed_and_next_is_admitted(site, job):
    assert site.run("/run/ssh n1 'dd if=/dev/zero bs=150M count=1 | sleep 600'", "alice").exit == 255
    assert site.check_output("/run/ssh n1 'echo $SLURM_JOB_ID'", "alice") == job


def test_session_sees_private_directories_of_job(site, job):
    assert site.check_output("/run/ssh n1 ls /dev/shm", "alice") == "mine"
    site.set_pam_rules(f"{ADOPT} join_container=false")
    assert site.run("/run/ssh n1 test -e /dev/shm/mine", "alice").exit == 1
    site.set_pam_rules(ADOPT)


def test_26_05_module_joins_job_namespace():
    with PrivateTmpCluster(
        "26.05", "PrologFlags=Contain", "JobContainerType=job_container/tmpfs", nodes=("n1",)
    ) as site:
        site.set_pam_rules(ADOPT)
        site.check_output("sbatch -w n1 --wrap 'touch /dev/shm/mine; exec sleep 600'", "alice")
        site.wait_for_output("/run/ssh n1 ls /dev/shm", "mine", "alice")


def test_session_gets_x11_display_of_job(site):
    probe = "/run/ssh n1 'echo $DISPLAY; xauth -f $XAUTHORITY list'"
    site.check_output("touch .Xauthority; xauth add localhost:7 . 00112233445566778899aabbccddeeff", "alice")
    display, *_, cookie = site.check_output(f"DISPLAY=localhost:7 srun -w n1 --x11 {probe}", "alice").split()
    assert (display, cookie) == ("localhost:20.0", "00112233445566778899aabbccddeeff")
    site.wait_for_output("squeue -h", "")


def test_sessions_work_without_flurmd_and_end_with_stepd(site, job):
    site.check_output(f"kill -KILL $(pgrep -f '[f]lurmd --foreground --config {CLUSTER_DIR}/n1.toml')")
    log_in(site, "exec sleep 603")
    site.wait_for_output("pgrep -xcf 'sleep 603'", "1")
    spawn_daemon(site.sandbox, "n1")
    site.wait_for_output(f"scontrol pidinfo $(pgrep -xf 'sleep 603') | grep -c JobId={job}", "1")
    started = site.check_output(f"cat {CLUSTER_DIR}/spool.n1/job{job}.0.4294967292/started")
    site.check_output("kill -KILL {}".format(*re.findall(r'"manager_pid": (\d+)', started)))
    site.wait_for_output("pgrep -xcf 'sleep 603'", "0")
    site.wait_for_output(f"ls {CLUSTER_DIR}/spool.n1 | grep ^n1_", f"n1_{job}.4294967291")
    assert site.check_output(f"squeue -h -j {job} -o %T") == "RUNNING"


def test_job_with_failed_prolog_admits_no_login(site):
    job = site.check_output("sbatch --parsable -w n1 --wrap 'sleep 600'", "bob")
    site.wait_for_output(f"squeue -h -j {job} -o %T; sinfo -h -n n1 -o %E", "PENDING\nProlog error")
    assert site.run("/run/ssh n1 true", "bob").exit == 255
    site.check_output(f"scancel {job}; scontrol update nodename=n1 state=resume")
