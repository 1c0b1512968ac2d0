"""Migration from slurmctld to FLURM under eight real slurmd: `flurm import`, stop, start.

The tests compare the output of Debian's clients before and after. They share one migration; tests that change its state
use their own jobs.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.migration_site import CONF, MigrationSite
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, CommandResult, Sandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.timeout(300), thorough_only]

QUEUE = "squeue -h -a -r -t PD,R -o '%i|%u|%T|%P|%Q|%r|%l|%N|%k|%y|%V|%E|%D|%C|%m|%Z'"
RUNNING = "squeue -h -a -r -t R -o '%i|%S|%e'"
NODES = "sinfo -h -N -a -o '%N|%P|%a|%T|%E|%u|%H|%f|%w' | sort"
PARTITIONS = "sinfo -h -a -o '%P|%a|%l|%D|%N' | sort -u"
NEXT_ID = "scontrol show config | sed -n 's/^NEXT_JOB_ID *= //p'"


@dataclass
class Migration:
    """A migrated site, its job IDs by purpose, and the client output before and after the migration."""

    site: MigrationSite
    jobs: dict[str, int]
    import_results: dict[str, CommandResult] = field(default_factory=dict)
    before: dict[str, list[str]] = field(default_factory=dict)
    after: dict[str, list[str]] = field(default_factory=dict)


def capture_client_output(site: MigrationSite, jobs: dict[str, int]) -> dict[str, list[str]]:
    """Capture the output that must survive migration, omitting the two ending jobs and their nodes."""
    ending_ids = {str(jobs["meanwhile"]), str(jobs["forgotten"])}
    queue = site.run(QUEUE).replace("|Priority|", "|Resources|").splitlines()
    stable_ids = [id for name, id in jobs.items() if str(id) not in ending_ids and name != "array"]
    records = [site.run(f"scontrol -o show job {job_id}") for job_id in stable_ids]
    return {
        "queue": [line for line in queue if line.split("|")[0] not in ending_ids],
        "times": [line for line in site.run(RUNNING).splitlines() if line.split("|")[0] not in ending_ids],
        "nodes": [line for line in site.run(NODES).splitlines() if not re.match("n[58]", line)],
        "partitions": site.run(PARTITIONS).splitlines(),
        "next id": [site.run(NEXT_ID)],
        "records": [
            re.sub(r"(RunTime|LastSchedEval|Scheduler|Reason|StartTime|EndTime|SchedNodeList)=\S+ ", "", record)
            for record in records
        ],
    }


def submit_jobs(site: MigrationSite) -> dict[str, int]:
    """Submit a variety of running and pending jobs and return their IDs by purpose."""
    jobs = {
        "failing": site.submit_blocking("-w n1", 3, "one two"),
        "good": site.submit_blocking("-w n2", 0),
        "cancelled": site.submit_blocking("-w n3"),
        "wide": site.submit_blocking("-w n[3-4] -N2 -n5", 9),
        "meanwhile": site.submit_blocking("-w n5", 5),
        "forgotten": site.submit_blocking("-w n8 --no-requeue"),
        "alone": site.submit_blocking("-w n7 --exclusive", 4),
    }
    jobs |= {
        "blocked": site.submit_blocking("-w n7 --exclusive", 6),
        "held": site.submit_blocking("-H --comment=mine -J quiet", 8),
        "begin": site.submit_blocking("--begin=now+1hour"),
        "after": site.submit_blocking(f"-d afterok:{jobs['good']} --nice=7 -n2 -c2 --mem-per-cpu=150", 2),
        "array": site.submit_blocking("--array=1-5%2 -w n2", 1),
    }
    site.run(f"scontrol hold {jobs['begin']}")
    site.run("scontrol update nodename=n6 state=drain reason='bad disk'")
    site.run("scontrol update partition=long state=drain maxtime=3:00:00")
    running = "squeue -h -r -t R -o %i | wc -l"
    site.wait_for_output(running, "9\n")
    return jobs


@pytest.fixture(scope="module")
def migrated() -> Iterator[Migration]:
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as sandbox:
        site = MigrationSite(sandbox)
        site.start_slurm()
        migration = Migration(site, submit_jobs(site))
        migration.before = capture_client_output(site, migration.jobs)
        migration.import_results["dry run"] = site.flurm("import --from ctl --dry-run --json")
        migration.import_results["import"] = site.flurm("import --from 127.0.0.1:6817")
        site.run("scontrol shutdown slurmctld")
        site.wait_for_output("pidof slurmctld || echo gone", "gone")
        site.unblock(migration.jobs["meanwhile"])
        lose_job_on_node(site, migration.jobs["forgotten"])
        site.start_flurm()
        migration.after = capture_client_output(site, migration.jobs)
        yield migration


def lose_job_on_node(site: MigrationSite, job_id: int) -> None:
    """Make n8 lose its job by killing slurmd and slurmstepd, then restarting slurmd."""
    site.run(f"kill -KILL $(cat {CLUSTER_DIR}/slurmd.n8.pid) $(pgrep -f 'slurmstepd: [[]{job_id}')")
    site.start_node("n8")


@pytest.mark.parametrize("section", ["queue", "times", "nodes", "partitions", "next id", "records"])
def test_client_output_is_unchanged_by_migration(migrated, section):
    assert migrated.after[section] == migrated.before[section]


def test_import_reports_what_was_imported(migrated):
    result = migrated.import_results["import"]
    assert result.exit == 0, result
    for line in ("9 running", "node n6: idle+drain, reason 'bad disk'", "partition long: max_time_min, state"):
        assert line in result.stdout
    assert "Imported with differences" not in result.stdout
    assert "Not imported" not in result.stdout
    report = json.loads(migrated.import_results["dry run"].stdout)
    assert (report["jobs"], report["state_dir"]) == ({"pending": 5, "running": 9}, None)


def test_import_does_not_overwrite_existing_state(migrated):
    result = migrated.site.flurm("import --from 127.0.0.1:6817")
    assert result.exit == 1
    assert "/mnt/cluster/state/flurm is in use" in result.stderr or "already contains" in result.stderr


def test_job_that_ended_during_downtime_keeps_exit_code(migrated):
    assert migrated.site.wait_for_end(migrated.jobs["meanwhile"]) == ("FAILED", "5:0")


def test_job_lost_by_its_node_ends_with_node_fail(migrated):
    assert migrated.site.wait_for_end(migrated.jobs["forgotten"])[0] == "NODE_FAIL"


def test_running_jobs_end_with_their_exit_codes(migrated):
    site, jobs = migrated.site, migrated.jobs
    site.unblock(jobs["failing"], jobs["wide"], jobs["alone"])
    assert site.wait_for_end(jobs["failing"]) == ("FAILED", "3:0")
    assert site.wait_for_end(jobs["wide"]) == ("FAILED", "9:0")
    assert site.wait_for_end(jobs["alone"]) == ("FAILED", "4:0")
    assert site.run(f"cat slurm-{jobs['failing']}.out", "alice") == f"hello {jobs['failing']} one two\n"
    site.unblock(jobs["blocked"])
    assert site.wait_for_end(jobs["blocked"]) == ("FAILED", "6:0")


def test_owner_can_cancel_imported_job(migrated):
    migrated.site.run(f"scancel {migrated.jobs['cancelled']}", "alice")
    assert migrated.site.wait_for_end(migrated.jobs["cancelled"]) == ("CANCELLED", "0:15")


def test_imported_pending_jobs_start_with_their_environment(migrated):
    site, jobs = migrated.site, migrated.jobs
    site.unblock(jobs["good"])
    site.unblock(jobs["after"])
    assert site.wait_for_end(jobs["after"]) == ("FAILED", "2:0")
    assert site.run(f"cat slurm-{jobs['after']}.out", "alice").startswith("hello ")
    site.run(f"scontrol release {jobs['held']}", "alice")
    site.unblock(jobs["held"])
    assert site.wait_for_end(jobs["held"]) == ("FAILED", "8:0")


def test_imported_array_keeps_its_throttle(migrated):
    site, array = migrated.site, migrated.jobs["array"]
    assert site.run(f"squeue -h -r -t R -j {array} -o %K | sort").split() == ["1", "2"]
    for task in range(1, 6):
        site.unblock(f"{array}_{task}")
        assert site.wait_for_end(f"{array}_{task}") == ("FAILED", "1:0")


def test_job_ids_continue_after_import(migrated):
    (expected,) = migrated.before["next id"]
    job_ids = migrated.site.run(f"sbatch --parsable -H -o /dev/null --wrap true; {NEXT_ID}").split()
    assert int(job_ids[0]) >= int(expected)
    assert int(job_ids[1]) == int(job_ids[0]) + 1


def test_reconfigure_does_not_disturb_running_jobs(migrated):
    site = migrated.site
    jobs = [site.submit_blocking("-N1", number) for number in range(1, 51)]
    site.wait_for_output("squeue -h -t R -j " + ",".join(map(str, jobs)) + " -o x | wc -l", "50\n")
    changed = CONF.replace("[1-8]", "[1-9]").replace("700[1-8]", "700[1-9]").replace("[17001-17008]", "[17001-17009]")
    changed = changed.replace("PartitionName=long Nodes=n[3-4] MaxTime=INFINITE\n", "").replace("=1:00:00", "=2:00:00")
    site.sandbox.write("/etc/slurm/slurm.conf", changed)
    site.run("scontrol reconfigure")
    site.start_node("n9")
    site.wait_for_output("sinfo -h -n n9 -o '%P %l %T'", "debug* 2:00:00 idle\n")
    assert site.run("sinfo -h -a -o %P | sort -u") == "debug*\n"
    assert site.run("squeue -h -t R -j " + ",".join(map(str, jobs)) + " -o x | wc -l") == "50\n"
    site.unblock(*jobs)
    assert [site.wait_for_end(job) for job in jobs] == [("FAILED", f"{number}:0") for number in range(1, 51)]


@pytest.mark.parametrize("root", [chroots.TRIXIE, chroots.SID], ids=["24.11", "26.05"])
def test_import_from_newer_slurmctld_uses_its_protocol_and_shuts_it_down(root):
    if not root.is_ready():
        pytest.skip(f"no root with Slurm {root.release}: python -m tests.support.slurm.chroots makes it")
    with Sandbox(root.ensure()) as sandbox:
        site = MigrationSite(sandbox, links=False)
        slurmctld = sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=True)
        sandbox.write("/mnt/alice/args.sh", "#!/bin/sh\necho $1\n", "alice", 0o755)
        submit = "until scontrol ping | grep -q UP; do sleep 0.05; done; sbatch -H -w n1 --array=1-4 args.sh one"
        assert sandbox.run(submit, "alice", foreign=True).exit == 0
        report = json.loads(site.flurm("import --from ctl --shutdown --json").stdout)
        assert slurmctld.wait(30) == 0
    assert (report["release"][:5], report["jobs"], report["left"]) == (root.release, {"pending": 1}, [])
    assert (report["differs"], report["told_in_part"]) == ([], 0)
