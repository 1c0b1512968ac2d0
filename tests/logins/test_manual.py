"""Run the example of docs/administration/pam-slurm-adopt.md with sshd, and check how sessions are handled."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.logins.site import Site
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS, spawn
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH
from tests.thorough import thorough_only

PAGE = Path(__file__).parents[2] / "docs/administration/pam-slurm-adopt.md"
CONF, AS_ROOT, AS_USER = re.findall(r"^```\w+\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
ADOPT = "account required pam_slurm_adopt.so action_adopt_failure=deny"
LIMITS_MEMORY = "JobAcctGatherParams=OverMemoryKill"

pytestmark = [thorough_only, pytest.mark.skipif(bool(roots.missing()), reason=str(roots.missing()))]


class AsInTheManual(Site):
    def start(self, text, flurm, nodes) -> None:
        mounts = "for each in /var/lib /var/log /var/spool; do mount -t tmpfs -o mode=755 own $each; done"
        self.say(f"set -e; {mounts}; cp {MUNGE_KEY} /etc/munge/")
        self.sandbox.write("/etc/slurm/slurm.conf", CONF)
        self.admit_by("")
        self.say(f"set -e; PATH={PROGRAMS}:{PATH}; {AS_ROOT}")


def test_the_first_configuration_works():
    with AsInTheManual("22.05", nodes=("n1",)) as site:
        refused, job, _, *listed = site.say(f"PATH=/run:{PATH}; {AS_USER}", "alice").splitlines()
        assert (refused, job) == ("refused", "1")
        assert len([line for line in listed if re.match(r"\d+ +1 +extern ", line)]) >= 3  # sshd, the shell, scontrol


class WithPrivateFolders(Site):
    def start(self, text, flurm, nodes) -> None:
        self.sandbox.write("/etc/slurm/job_container.conf", "BasePath=/mnt/private\nAutoBasePath=true\nDirs=/dev/shm\n")
        super().start(text, flurm, nodes)


@pytest.fixture(scope="module")
def site():
    conf = ("PrologFlags=X11", "ProctrackType=proctrack/pgid", "JobContainerType=job_container/tmpfs", LIMITS_MEMORY)
    with WithPrivateFolders("22.05", *conf, f"Prolog={CLUSTER_DIR}/prolog") as site:
        site.sandbox.write(f"{CLUSTER_DIR}/prolog", "#!/bin/sh\n[ $SLURM_JOB_USER != bob ]\n", mode=0o755)
        site.admit_by(ADOPT)
        yield site


@pytest.fixture
def job(site):
    """Alice's, whose script is on n1."""
    job = site.say("sbatch --parsable -N2 --mem 100 --wrap 'touch /dev/shm/mine; exec sleep 600'", "alice")
    site.until("pgrep -xcf 'sleep 600'", "1")
    yield job
    site.say(f"scancel {job}")
    site.until("squeue -h", "")


def log_in(site: Site, command: str) -> None:
    """And stay."""
    site.say(f"/run/ssh n1 {shlex.quote(command)} < /dev/null > /dev/null 2>&1 &", "alice")


def test_a_login_is_listed_counted_suspended_and_ended_with_its_job(site, job):
    site.say("/run/ssh n1 'setsid sleep 601 < /dev/null > /dev/null 2>&1 &'", "alice")
    log_in(site, "trap '' TERM HUP; (ulimit -t 1; while :; do :; done); exec sleep 602")
    site.until("pgrep -xcf 'sleep 60[12]'", "2")
    left, stays = (site.say(f"pgrep -xf 'sleep {each}'") for each in (601, 602))
    assert {left, stays} <= set(site.say(f"scontrol listpids {job} | awk '/extern/ {{print $1}}'").split())
    assert f"JobId={job} " in site.say(f"scontrol pidinfo {left}")
    site.until(f"sstat -nP -j {job}.extern -o maxrss | grep -c '^[1-9]'", "1", "alice")
    site.say(f"scancel --signal USR1 {job}; scontrol suspend {job}")
    site.until(f"ps -o state= -p {left},{stays}", "T\nT")
    site.say(f"scontrol resume {job}")
    site.until(f"ps -o state= -p {left},{stays}", "S\nS")
    site.say(f"scancel {job}")
    site.until("squeue -h", "")
    assert site.run("pgrep -u alice -r S,R,T").stdout == ""
    about_a_second = "grep -cE 'COMPLETED.00:0(0.[4-9]|1.[0-4]|0:01$)'"  # a whole one has no fraction
    site.until(f"{PROGRAMS}/flurm sacct -nP -j {job}.extern -o state,totalcpu | {about_a_second}", "1")


def test_a_login_that_takes_too_much_memory_is_killed_and_the_next_is_let_in(site, job):
    assert site.run("/run/ssh n1 'dd if=/dev/zero bs=150M count=1 | sleep 600'", "alice").exit == 255
    assert site.say("/run/ssh n1 'echo $SLURM_JOB_ID'", "alice") == job


def test_a_login_sees_the_private_folders_of_its_job(site, job):
    assert site.say("/run/ssh n1 ls /dev/shm", "alice") == "mine"
    site.admit_by(f"{ADOPT} join_container=false")
    assert site.run("/run/ssh n1 test -e /dev/shm/mine", "alice").exit == 1
    site.admit_by(ADOPT)


def test_the_newest_module_asks_for_them_in_its_own_way():
    with WithPrivateFolders(
        "26.05", "PrologFlags=Contain", "JobContainerType=job_container/tmpfs", nodes=("n1",)
    ) as site:
        site.admit_by(ADOPT)
        site.say("sbatch -w n1 --wrap 'touch /dev/shm/mine; exec sleep 600'", "alice")
        site.until("/run/ssh n1 ls /dev/shm", "mine", "alice")


def test_a_login_has_the_display_of_its_job(site):
    look = "/run/ssh n1 'echo $DISPLAY; xauth -f $XAUTHORITY list'"
    site.say("touch .Xauthority; xauth add localhost:7 . 00112233445566778899aabbccddeeff", "alice")
    display, *_, cookie = site.say(f"DISPLAY=localhost:7 srun -w n1 --x11 {look}", "alice").split()
    assert (display, cookie) == ("localhost:20.0", "00112233445566778899aabbccddeeff")
    site.until("squeue -h", "")


def test_logins_go_on_while_the_daemon_is_away_and_end_with_their_manager(site, job):
    site.say(f"kill -KILL $(pgrep -f '[f]lurmd --foreground --config {CLUSTER_DIR}/n1.toml')")
    log_in(site, "exec sleep 603")
    site.until("pgrep -xcf 'sleep 603'", "1")
    spawn(site.sandbox, "n1")
    site.until(f"scontrol pidinfo $(pgrep -xf 'sleep 603') | grep -c JobId={job}", "1")
    started = site.say(f"cat {CLUSTER_DIR}/spool.n1/job{job}.0.4294967292/started")
    site.say("kill -KILL {}".format(*re.findall(r'"manager_pid": (\d+)', started)))
    site.until("pgrep -xcf 'sleep 603'", "0")
    site.until(f"ls {CLUSTER_DIR}/spool.n1 | grep ^n1_", f"n1_{job}.4294967291")
    assert site.say(f"squeue -h -j {job} -o %T") == "RUNNING"


def test_nobody_gets_in_by_a_job_whose_prolog_has_failed(site):
    job = site.say("sbatch --parsable -w n1 --wrap 'sleep 600'", "bob")
    site.until(f"squeue -h -j {job} -o %T; sinfo -h -n n1 -o %E", "PENDING\nProlog error")
    assert site.run("/run/ssh n1 true", "bob").exit == 255
    site.say(f"scancel {job}; scontrol update nodename=n1 state=resume")
