"""Clusters whose controllers change, of releases that do not know each other, and as the manual has them."""

import re

import pytest

from tests.accounting.office import REPO, Cast, Office
from tests.clusters.campus import FLURM, NEWER, OLDER, Campus, Member
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.parametrize("keeper", ["flurmdbd", OLDER])
def test_three_controllers_are_reached_whoever_leads_and_our_srun_goes_on_with_the_next(keeper):
    with Campus([Member("alpha", OLDER, nodes=0), Member("beta", controllers=3)], keeper) as campus:

        def await_another_than(leader):
            ask = "sacctmgr -nP list cluster beta format=controlhost"
            campus.until(f"{ask} | grep 127 | grep -qv '\\.{leader[-1]}$'")

        waits = "touch begun; until [ -e over ]; do sleep 0.1; done"
        campus.does(f"(srun -M beta -J long sh -c '{waits}'; echo $? > status) > out 2>&1 &", "alice", clients=FLURM)
        campus.until("[ -e /mnt/alice/begun ]")
        first = campus.leader_of("beta")
        campus.kill(first)
        await_another_than(first)
        campus.until("squeue -M beta -h -t running | grep -q long")
        campus.does("touch /mnt/alice/over")
        campus.until("[ -s /mnt/alice/status ]")
        assert (campus.read("/mnt/alice/status"), campus.read("/mnt/alice/out")) == ("0\n", "")
        campus.until("sacct -S now-1day -M beta -anX --name long -o state | grep -q COMPLETED")
        second = campus.leader_of("beta")
        campus.start(first)
        campus.until(f"flurm cluster transfer-leadership {first} --config /mnt/cluster/{second}.toml")
        await_another_than(second)
        assert campus.does("srun -Q -M beta printenv SLURMD_NODENAME", "alice") == "beta1\n"


def test_our_commands_reach_releases_that_do_not_reach_each_other():
    with Campus([Member("alpha", OLDER), Member("beta", NEWER)], clients=FLURM) as campus:
        assert campus.does("sinfo -M all -h -o %V:%N") == "alpha:alpha1\nbeta:beta1\n"
        assert campus.does("srun -Q -M beta printenv SLURMD_NODENAME", "alice") == "beta1\n"
        for words in ("add federation both clusters=alpha", "modify federation both set clusters+=beta"):
            campus.does(f"sacctmgr -i {words}")
        campus.does("sacctmgr -i modify cluster beta set features+=big fedstate=inactive")
        assert campus.does("sacctmgr -nP list federation") == "both|alpha|1||ACTIVE\nboth|beta|2|big|INACTIVE\n"
        campus.until("scontrol show federation | grep -q 'beta.*INACTIVE'")
        campus.kill("beta")
        shown = campus.tries("sinfo --federation -h -o %N")
        assert (shown.stdout, shown.exit) == ("alpha1\n", 0) and "omitting cluster beta" in shown.stderr
        campus.does("sacctmgr -i modify cluster beta set federation=; sacctmgr -i delete federation both")
        campus.until('[ -z "$(sacctmgr -n list federation; scontrol show federation)" ]')


def test_the_manuals_two_clusters_run_as_they_stand():
    page = (REPO / "docs/administration/multi-cluster.md").read_text()
    starts, jobs = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    with Sandbox() as sandbox:

        def typed(command):
            done = sandbox.run(f"set -e\n{command}", env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
            assert done.exit == 0, f"{command}\n{done.stdout}{done.stderr}"
            return done.stdout

        typed("for each in /etc/munge /var/spool /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs $each; done")
        typed(f"cp {MUNGE_KEY} /etc/munge/munge.key")
        for path, text in re.findall(r"```ini\n# (\S+)\n(.*?)```", page, re.DOTALL):
            sandbox.write(path, text)
        typed(starts)
        typed('until [ "$(sinfo -M all -h -o %T | xargs)" = "idle idle" ]; do sleep 0.1; done')
        first, second = jobs.splitlines()
        assert typed(first).endswith("on cluster north\n")
        typed("until squeue -h -t running | grep -q wrap; do sleep 0.1; done")
        assert typed(second) == "south\n"


def test_our_sreport_reports_a_federation_as_slurms_does():
    with Office(Cast("flurmdbd", "sqlite", "slurmctld"), nodes=()) as office:
        office.does("sacctmgr -i add cluster other")
        office.does("sacctmgr -i add account physics,biology; sacctmgr -i add user alice,bob account=physics")
        office.does("python -m tests.accounting.past 24.11; python -m tests.accounting.past 24.11 other")
        office.does("sacctmgr -i rollup 2024-01-30 2024-02-03")
        office.does("sacctmgr -i add federation far clusters=testc,other")
        office.until("scontrol show federation | grep -q far")
        for report in ("utilization", "AccountUtilizationByUser"):
            command = f"sreport -nP --federation cluster {report} start=2024-01-30 end=2024-02-03"
            ours = office.does(f"flurm {command}")
            assert ours == office.does(command) and ours.startswith("FED:far|")
