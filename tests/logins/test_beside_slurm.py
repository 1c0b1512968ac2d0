"""Debian's sshd, PAM modules and scontrol see of FLURM's nodes what they see of slurmd and slurmstepd.

Slurm runs without control groups here, and so neither lists nor ends a login: that is in test_manual.py.
"""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.logins.site import Site
from tests.slurm import roots
from tests.slurm.cluster import ALL_RELEASES
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.thorough import thorough_only

ADOPT = "account required pam_slurm_adopt.so"
JOB = "/run/ssh n1 'echo job $SLURM_JOB_ID'"
LISTINGS = ("listpids 70000.0", "listpids 70000 n2", "listpids 70000.7 n1", "listpids 5 n1", "listpids x", "pidinfo 1")
NEWER = ("listjobs", "liststeps", "liststeps n2", "listjobs a b")
AS_JSON = {"listpids 70000.0": "pids", "listjobs": "jobs", "liststeps": "steps"}


def as_seen(site: Site, outcome) -> tuple[list[str], str, int]:
    """With names in the place of process numbers, and in order. slurmstepd keeps a sleep of its own."""
    rows = (line.split(None, 1) for line in site.say("ps -eo pid=,args=").splitlines())
    names = {pid: re.sub(r"^\S*ld-linux.*/|^\S*/|/mnt\S*", "", command) for pid, command in rows}
    text = re.sub(r"(?m)^(\d{1,4}) +", lambda found: f"{names[found[1]]}: ", outcome.stdout)
    lines = re.sub(r"(?<=ends at ).*|\d+(?= seconds)", "_", text).splitlines()
    return sorted(line for line in lines if "sleep 100000000" not in line), outcome.stderr, outcome.exit


def documents(run) -> dict[str, list[str]]:
    found = {key: json.loads(run(f"scontrol --json {words}").stdout)[key] for words, key in AS_JSON.items()}
    return {key: sorted(json.dumps(each | {"pid": 0}, sort_keys=True) for each in rows) for key, rows in found.items()}


def story(release: str, flurm: bool) -> dict[str, object]:
    seen: dict[str, object] = {}
    with Site(release, "PrologFlags=Contain", flurm=flurm) as site:

        def note(what: str, command: str, user: str = "root") -> None:
            seen[what] = as_seen(site, site.run(command, user))

        def note_scontrol(words: str, user: str = "root", what: str = "") -> None:
            note(what or words, f"scontrol {words}", user)
            if flurm and release == ("24.11" if words in NEWER else "22.05"):
                assert as_seen(site, site.own(f"scontrol {words}", user)) == seen[what or words], words

        site.admit_by(ADOPT)
        note_scontrol("listpids", what="nothing runs")
        note("without a job", JOB, "alice")
        note("root", JOB)

        site.say("""sbatch -N2 -n4 --wrap 'srun sh -c "sleep 600; true"'""", "alice")
        site.until("pgrep -xc -u alice sleep", "4")
        site.until("scontrol listpids 70000 n1 | grep -c -- '^-1 '", "1")
        for words in ("listpids", *LISTINGS, *(NEWER if site.foreign else ())):
            note_scontrol(words)
        if site.foreign:
            seen["json"] = documents(site.run)
            assert not flurm or documents(site.own) == seen["json"]
        note_scontrol("listpids 70000.0", "bob", "another's processes")
        note_scontrol(f"pidinfo {site.say('pgrep -o -u alice -f slurm_script')}", "alice", "pidinfo")
        note("with a job", JOB, "alice")
        note("with another's job", JOB, "bob")
        note("sstat", "sstat -nP -j 70000.extern -o jobid,ntasks", "alice")

        site.say("sbatch -w n1 --wrap 'touch second; sleep 600'; sbatch -w n2 --wrap 'sleep 600'", "alice")
        site.until("ls second; scontrol listpids 70001 | grep -c -- '^-1 '", "second\n1", "alice")
        note("out of the older job", f"srun --overlap --jobid 70000 -N1 -n1 -w n1 {JOB}", "alice")
        site.sandbox.write("/etc/slurm/cgroup.conf", "CgroupPlugin=cgroup/v2\n")  # by which the module finds the newest
        for action in ("newest", "allow", "deny"):
            site.admit_by(f"{ADOPT} action_unknown={action}")
            note(f"from nowhere: {action}", JOB, "alice")
        site.admit_by(f"{ADOPT} action_no_jobs=ignore")
        note("left to other modules", JOB, "bob")
        site.admit_by("account required pam_slurm.so")
        for user in ("alice", "bob"):
            note(f"pam_slurm: {user}", JOB, user)

        site.admit_by(ADOPT)
        site.say("scancel 70000 70001")
        site.until("squeue -h -o %i", "70002")
        note("with a job elsewhere", JOB, "alice")
        note_scontrol("listpids", what="nothing is left")
    return seen


class Mixed(Site):
    """One's controller, and the other's node."""

    def start(self, text, flurm, nodes) -> None:
        if flurm:
            start_flurm(self.sandbox, text, nodes=())
            start_real_slurmd(self.sandbox, "n1", text, self.foreign)
            return
        super().start(text, flurm, ())
        own = f'[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "/mnt/own"\n'
        self.sandbox.write("/mnt/n1.toml", own)
        flurmd = [f"{PROGRAMS}/flurmd", "-D", "--config", "/mnt/n1.toml", "-N", "n1"]
        self.sandbox.spawn(flurmd, f"{CLUSTER_DIR}/n1.out.log")


@thorough_only
@pytest.mark.parametrize("flurm", [True, False], ids=["slurmd under FLURM", "flurmd under slurmctld"])
def test_an_allocation_lets_its_user_in_where_the_daemons_are_mixed(flurm):
    if reason := roots.missing():
        pytest.skip(reason)
    with Mixed("24.11", "PrologFlags=Contain", flurm=flurm, nodes=("n1",)) as site:
        site.admit_by(ADOPT)
        site.say("salloc --no-shell -w n1", "alice")
        site.until(JOB, "job 70000", "alice")
        site.say("scancel 70000")
        site.until("squeue -h; squeue -hs; sinfo -h -n n1 -o %T", "idle")
        assert site.run(JOB, "alice").exit == 255


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_who_has_a_job_logs_in_and_is_told_its_processes_as_with_slurm(release):
    if reason := roots.missing():
        pytest.skip(reason)
    with ThreadPoolExecutor(2) as both:
        of_flurm, of_slurm = both.map(story, (release, release), (True, False))
    for what, expected in of_slurm.items():
        assert of_flurm[what] == expected, what
    let_in = {
        what: each[0] for what, each in of_flurm.items() if what != "json" and each[0][:1] and each[0][0][:3] == "job"
    }
    assert let_in == {
        "root": ["job"],
        "with a job": ["job 70000"],
        "out of the older job": ["job 70000"],
        "from nowhere: newest": ["job 70001"],
        "from nowhere: allow": ["job"],
        "left to other modules": ["job"],
        "pam_slurm: alice": ["job"],
    }
