"""Wire compatibility of the slurmdbd protocol with Slurm's accounting clients, in both directions."""

import os
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import THOROUGH

PYTHONPATH = {"PYTHONPATH": str(Path(__file__).parents[3])}
PORT = 6819
LOG = f"{CLUSTER_DIR}/accounting.log"
ACCOUNTING_CONF = f"""\
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePort={PORT}
AccountingStorageEnforce=associations
"""

pytestmark = pytest.mark.slurm


def skip_reason(release: str) -> str | None:
    if os.geteuid() != 0:
        return "needs root to create namespaces and users"
    for program in ("sacctmgr", "sacct", "slurmctld", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed (slurm-client, slurmctld, munge, util-linux, iproute2)"
    if release != "22.05" and not chroots.is_ready():
        return f"no Slurm {release} in {chroots.directory()}: python -m tests.support.slurm.chroots makes it"
    return None


class FakeDbdSite:
    """A sandbox with the fake slurmdbd and the clients of one release."""

    def __init__(self, release: str) -> None:
        self.release = release
        self.foreign = release != "22.05"
        self.sandbox = Sandbox(chroots.directory() if self.foreign else None)
        self.sandbox.write("/etc/slurm/slurm.conf", slurm_conf() + ACCOUNTING_CONF)
        self.sandbox.spawn(self.python_argv("fake_slurmdbd", MUNGE_KEY, str(PORT)), LOG, env=PYTHONPATH)
        self.wait_for_log_line("listening")

    @staticmethod
    def python_argv(module: str, *arguments: str) -> list[str]:
        return [sys.executable, "-m", f"tests.support.slurm.{module}", *arguments]

    def read_log(self) -> str:
        return self.sandbox.read(LOG)

    def wait_for_log_line(self, text: str, timeout_s: float = 20) -> str:
        """Wait until the daemon has printed a line that contains `text`, and return the first one."""
        deadline = time.monotonic() + timeout_s
        while not (lines := [line for line in self.read_log().splitlines() if text in line]):
            assert time.monotonic() < deadline, f"{text!r} did not appear: {self.read_log()}"
            time.sleep(0.02)
        return lines[0]

    def output_lines(self, command: str, user: str = "root") -> list[str]:
        """Run a command, assert that it succeeds and return its stdout lines."""
        result = self.sandbox.run(command, user, foreign=self.foreign)
        assert result.exit == 0, (result, self.read_log())
        return result.stdout.splitlines()


@pytest.fixture(scope="module", params=["22.05", pytest.param("24.11", marks=pytest.mark.trixie)])
def site(request: pytest.FixtureRequest) -> Iterator[FakeDbdSite]:
    if reason := skip_reason(request.param):
        pytest.skip(reason)
    site = FakeDbdSite(request.param)
    yield site
    site.sandbox.close()


def test_sacctmgr_prints_users_associations_accounts_and_qos(site):
    assert site.output_lines("sacctmgr -nP list user format=user,defaultaccount,admin") == [
        "root|root|Administrator",
        "alice|proj1|None",
    ]
    assert site.output_lines("sacctmgr -nP list account format=account,descr,org") == ["proj1|first|lab"]
    assert "testc|proj1|alice|20|50|01:30:00" in site.output_lines(
        "sacctmgr -nP list assoc format=cluster,account,user,share,maxjobs,maxwall"
    )
    assert site.output_lines(
        "sacctmgr -nP list qos format=name,priority,flags,maxwall,maxtrespu,maxjobspu,gracetime"
    ) == ["normal|7|DenyOnLimit,NoDecay|1-00:00:00|cpu=16|20|00:00:30"]


def test_sacct_prints_a_job_and_its_step(site):
    columns = "jobid,jobname,user,account,state,exitcode,elapsed,alloccpus,timelimit,nodelist"
    assert site.output_lines(f"sacct -nP -j 70001 -o {columns}", "alice") == [
        "70001|train|alice|proj1|FAILED|2:0|00:01:05|2|01:30:00|n1",
        "70001.0|hostname||proj1|FAILED|2:0|00:00:03|2||n1",
    ]
    assert "opened by 1001 in" in site.read_log()


def test_sacctmgr_changes_are_decoded_and_committed(site):
    site.output_lines("sacctmgr -i add account proj9 parent=root organization=lab description=ninth cluster=testc")
    site.output_lines("sacctmgr -i modify user alice where account=proj1 set maxjobs=7")
    log = site.read_log()
    assert ("acct_list=['proj9']" if site.foreign else "name='proj9'") in log
    assert "organization='lab'" in log
    change = next(line for line in log.splitlines() if line.startswith("DBD_MODIFY_ASSOCS"))
    assert "user_list=['alice']" in change and "acct_list=['proj1']" in change and "max_jobs=7," in change
    assert "max_submit_jobs=4294967294," in change
    assert "DBD_FINI DbdFini(close_conn=0, commit=1)" in log


# slurmctld 22.05 takes several seconds to report a job.
@pytest.mark.deselect(when=lambda site: site == "22.05" and not THOROUGH)
def test_slurmctld_reports_jobs_and_accepts_accounting_updates(site):
    site.output_lines("mkdir -p /mnt/cluster/state")
    site.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/slurmctld.log", foreign=site.foreign)
    assert "port=6817" in site.wait_for_log_line("DBD_REGISTER_CTLD")
    assert "cluster_nodes='n[1-4]'" in site.wait_for_log_line("DBD_CLUSTER_TRES")
    site.output_lines("until scontrol ping | grep -q UP; do sleep 0.05; done")
    assert site.output_lines("sbatch --parsable --hold -A proj1 -J held --wrap true", "alice") == ["70000"]
    start = site.wait_for_log_line("DbdJobStart(")
    assert "job_id=70000" in start and "assoc_id=4," in start and "name='held'" in start and "uid=1001" in start
    site.output_lines("scancel 70000", "alice")
    assert "job_state=4" in site.wait_for_log_line("DBD_JOB_COMPLETE")
    refused = site.sandbox.run("sbatch -A nowhere --wrap true", "alice", foreign=site.foreign)
    assert "Invalid account" in refused.stderr
    before = site.sandbox.run("sbatch --parsable --hold -A proj1 --wrap true", "bob", foreign=site.foreign)
    assert "Invalid account" in before.stderr
    pushed = site.sandbox.run(site.python_argv("push_accounting_update", MUNGE_KEY, site.release), env=PYTHONPATH)
    assert (pushed.stdout, pushed.stderr) == ("0\n", "")
    assert site.output_lines("sbatch --parsable --hold -A proj1 --wrap true", "bob") == ["70001"]
