"""Debian's sshd, PAM modules and scontrol behave the same with flurmd as with slurmd and slurmstepd.

Slurm runs without cgroups here, so it neither lists nor kills adopted sessions. test_sessions.py covers that for FLURM.
"""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.pam_adopt.ssh_cluster import SshCluster
from tests.support.slurm import chroots
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.thorough import thorough_only

ADOPT = "account required pam_slurm_adopt.so"
SSH_PRINT_JOB = "/run/ssh n1 'echo job $SLURM_JOB_ID'"
LISTINGS = ("listpids 70000.0", "listpids 70000 n2", "listpids 70000.7 n1", "listpids 5 n1", "listpids x", "pidinfo 1")
NEWER_LISTINGS = ("listjobs", "liststeps", "liststeps n2", "listjobs a b")
JSON_KEYS = {"listpids 70000.0": "pids", "listjobs": "jobs", "liststeps": "steps"}


def normalise_result(site: SshCluster, result) -> tuple[list[str], str, int]:
    """Return sorted stdout lines with PIDs replaced by command names, then stderr and the exit status."""
    rows = (line.split(None, 1) for line in site.check_output("ps -eo pid=,args=").splitlines())
    names = {pid: re.sub(r"^\S*ld-linux.*/|^\S*/|/mnt\S*", "", command) for pid, command in rows}
    text = re.sub(r"(?m)^(\d{1,4}) +", lambda match: f"{names[match[1]]}: ", result.stdout)
    lines = re.sub(r"(?<=ends at ).*|\d+(?= seconds)", "_", text).splitlines()
    # Drop the placeholder sleep process that slurmstepd keeps.
    return sorted(line for line in lines if "sleep 100000000" not in line), result.stderr, result.exit


def json_listings(run) -> dict[str, list[str]]:
    """Return scontrol's JSON listings of PIDs, jobs and steps, sorted and with PIDs zeroed."""
    listings = {key: json.loads(run(f"scontrol --json {args}").stdout)[key] for args, key in JSON_KEYS.items()}
    return {
        key: sorted(json.dumps(entry | {"pid": 0}, sort_keys=True) for entry in rows) for key, rows in listings.items()
    }


def run_login_scenario(release: str, flurm: bool) -> dict[str, object]:
    """Run the login and listing commands on FLURM or Slurm, and return the normalised results by label."""
    results: dict[str, object] = {}
    with SshCluster(release, "PrologFlags=Contain", flurm=flurm) as site:

        def record(label: str, command: str, user: str = "root") -> None:
            results[label] = normalise_result(site, site.run(command, user))

        def record_scontrol(args: str, user: str = "root", label: str = "") -> None:
            record(label or args, f"scontrol {args}", user)
            if flurm and release == ("24.11" if args in NEWER_LISTINGS else "22.05"):
                assert normalise_result(site, site.run_flurm(f"scontrol {args}", user)) == results[label or args], args

        site.set_pam_rules(ADOPT)
        record_scontrol("listpids", label="nothing runs")
        record("without a job", SSH_PRINT_JOB, "alice")
        record("root", SSH_PRINT_JOB)

        site.check_output("""sbatch -N2 -n4 --wrap 'srun sh -c "sleep 600; true"'""", "alice")
        site.wait_for_output("pgrep -xc -u alice sleep", "4")
        site.wait_for_output("scontrol listpids 70000 n1 | grep -c -- '^-1 '", "1")
        for args in ("listpids", *LISTINGS, *(NEWER_LISTINGS if site.foreign else ())):
            record_scontrol(args)
        if site.foreign:
            results["json"] = json_listings(site.run)
            assert not flurm or json_listings(site.run_flurm) == results["json"]
        record_scontrol("listpids 70000.0", "bob", "another's processes")
        record_scontrol(f"pidinfo {site.check_output('pgrep -o -u alice -f slurm_script')}", "alice", "pidinfo")
        record("with a job", SSH_PRINT_JOB, "alice")
        record("with another's job", SSH_PRINT_JOB, "bob")
        record("sstat", "sstat -nP -j 70000.extern -o jobid,ntasks", "alice")

        site.check_output("sbatch -w n1 --wrap 'touch second; sleep 600'; sbatch -w n2 --wrap 'sleep 600'", "alice")
        site.wait_for_output("ls second; scontrol listpids 70001 | grep -c -- '^-1 '", "second\n1", "alice")
        record("out of the older job", f"srun --overlap --jobid 70000 -N1 -n1 -w n1 {SSH_PRINT_JOB}", "alice")
        # The module needs this to find the newest job.
        site.sandbox.write("/etc/slurm/cgroup.conf", "CgroupPlugin=cgroup/v2\n")
        for action in ("newest", "allow", "deny"):
            site.set_pam_rules(f"{ADOPT} action_unknown={action}")
            record(f"from nowhere: {action}", SSH_PRINT_JOB, "alice")
        site.set_pam_rules(f"{ADOPT} action_no_jobs=ignore")
        record("left to other modules", SSH_PRINT_JOB, "bob")
        site.set_pam_rules("account required pam_slurm.so")
        for user in ("alice", "bob"):
            record(f"pam_slurm: {user}", SSH_PRINT_JOB, user)

        site.set_pam_rules(ADOPT)
        site.check_output("scancel 70000 70001")
        site.wait_for_output("squeue -h -o %i", "70002")
        record("with a job elsewhere", SSH_PRINT_JOB, "alice")
        record_scontrol("listpids", label="nothing is left")
    return results


class MixedSshCluster(SshCluster):
    """A FLURM controller with slurmd, or slurmctld with flurmd."""

    def start(self, text, flurm, nodes) -> None:
        if flurm:
            start_flurm(self.sandbox, text, nodes=())
            start_real_slurmd(self.sandbox, "n1", text, self.foreign)
            return
        super().start(text, flurm, ())
        toml = f'[flurm]\nslurm_conf = "/etc/slurm/slurm.conf"\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "/mnt/own"\n'
        self.sandbox.write("/mnt/n1.toml", toml)
        flurmd = [f"{PROGRAMS}/flurmd", "-D", "--config", "/mnt/n1.toml", "-N", "n1"]
        self.sandbox.spawn(flurmd, f"{CLUSTER_DIR}/n1.out.log")


@thorough_only
@pytest.mark.parametrize("flurm", [True, False], ids=["slurmd under FLURM", "flurmd under slurmctld"])
def test_allocation_admits_its_user_with_mixed_daemons(flurm):
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with MixedSshCluster("24.11", "PrologFlags=Contain", flurm=flurm, nodes=("n1",)) as site:
        site.set_pam_rules(ADOPT)
        site.check_output("salloc --no-shell -w n1", "alice")
        site.wait_for_output(SSH_PRINT_JOB, "job 70000", "alice")
        site.check_output("scancel 70000")
        site.wait_for_output("squeue -h; squeue -hs; sinfo -h -n n1 -o %T", "idle")
        assert site.run(SSH_PRINT_JOB, "alice").exit == 255


@thorough_only
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_logins_and_process_listings_match_slurm(release):
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with ThreadPoolExecutor(2) as pool:
        flurm_results, slurm_results = pool.map(run_login_scenario, (release, release), (True, False))
    for label, expected in slurm_results.items():
        assert flurm_results[label] == expected, label
    admitted = {
        label: entry[0]
        for label, entry in flurm_results.items()
        if label != "json" and entry[0][:1] and entry[0][0][:3] == "job"
    }
    assert admitted == {
        "root": ["job"],
        "with a job": ["job 70000"],
        "out of the older job": ["job 70000"],
        "from nowhere: newest": ["job 70001"],
        "from nowhere: allow": ["job"],
        "left to other modules": ["job"],
        "pam_slurm: alice": ["job"],
    }
