"""Multi-cluster tests with real daemons: leader changes, incompatible releases and the documented example."""

import re

import pytest

from tests.support.accounting.sandbox import REPO, AccountingSandbox, Deployment
from tests.support.multi_cluster.sandbox import FLURM, NEWER, OLDER, ClusterSpec, MultiClusterSandbox
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.parametrize("backend", ["flurmdbd", OLDER])
def test_remote_cluster_stays_reachable_and_srun_survives_failover(backend):
    with MultiClusterSandbox(
        [ClusterSpec("alpha", OLDER, nodes=0), ClusterSpec("beta", controllers=3)], backend
    ) as sandbox:

        def await_leader_change(leader):
            query = "sacctmgr -nP list cluster beta format=controlhost"
            sandbox.wait_until(f"{query} | grep 127 | grep -qv '\\.{leader[-1]}$'")

        wait_script = "touch begun; until [ -e over ]; do sleep 0.1; done"
        sandbox.check_output(
            f"(srun -M beta -J long sh -c '{wait_script}'; echo $? > status) > out 2>&1 &", "alice", clients=FLURM
        )
        sandbox.wait_until("[ -e /mnt/alice/begun ]")
        first = sandbox.leader_of("beta")
        sandbox.kill(first)
        await_leader_change(first)
        sandbox.wait_until("squeue -M beta -h -t running | grep -q long")
        sandbox.check_output("touch /mnt/alice/over")
        sandbox.wait_until("[ -s /mnt/alice/status ]")
        assert (sandbox.read("/mnt/alice/status"), sandbox.read("/mnt/alice/out")) == ("0\n", "")
        sandbox.wait_until("sacct -S now-1day -M beta -anX --name long -o state | grep -q COMPLETED")
        second = sandbox.leader_of("beta")
        sandbox.start(first)
        sandbox.wait_until(f"flurm cluster transfer-leadership {first} --config /mnt/cluster/{second}.toml")
        await_leader_change(second)
        assert sandbox.check_output("srun -Q -M beta printenv SLURMD_NODENAME", "alice") == "beta1\n"


def test_flurm_clients_reach_mutually_incompatible_releases():
    with MultiClusterSandbox([ClusterSpec("alpha", OLDER), ClusterSpec("beta", NEWER)], clients=FLURM) as sandbox:
        assert sandbox.check_output("sinfo -M all -h -o %V:%N") == "alpha:alpha1\nbeta:beta1\n"
        assert sandbox.check_output("srun -Q -M beta printenv SLURMD_NODENAME", "alice") == "beta1\n"
        for args in ("add federation both clusters=alpha", "modify federation both set clusters+=beta"):
            sandbox.check_output(f"sacctmgr -i {args}")
        sandbox.check_output("sacctmgr -i modify cluster beta set features+=big fedstate=inactive")
        assert (
            sandbox.check_output("sacctmgr -nP list federation") == "both|alpha|1||ACTIVE\nboth|beta|2|big|INACTIVE\n"
        )
        sandbox.wait_until("scontrol show federation | grep -q 'beta.*INACTIVE'")
        sandbox.kill("beta")
        result = sandbox.try_run("sinfo --federation -h -o %N")
        assert (result.stdout, result.exit) == ("alpha1\n", 0) and "omitting cluster beta" in result.stderr
        sandbox.check_output("sacctmgr -i modify cluster beta set federation=; sacctmgr -i delete federation both")
        sandbox.wait_until('[ -z "$(sacctmgr -n list federation; scontrol show federation)" ]')


def test_documented_two_cluster_example_works():
    page = (REPO / "docs/administration/multi-cluster.md").read_text()
    startup, jobs, _ = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    with Sandbox() as sandbox:

        def run_shell(command):
            result = sandbox.run(f"set -e\n{command}", env={"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=120)
            assert result.exit == 0, f"{command}\n{result.stdout}{result.stderr}"
            return result.stdout

        run_shell(
            "for each in /etc/munge /var/spool /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs $each; done"
        )
        run_shell(f"cp {MUNGE_KEY} /etc/munge/munge.key")
        for path, text in re.findall(r"```ini\n# (\S+)\n(.*?)```", page, re.DOTALL):
            sandbox.write(path, text)
        run_shell(startup)
        run_shell('until [ "$(sinfo -M all -h -o %T | xargs)" = "idle idle" ]; do sleep 0.1; done')
        first, second = jobs.splitlines()
        assert run_shell(first).endswith("on cluster east\n")
        run_shell("until squeue -h -t running | grep -q wrap; do sleep 0.1; done")
        assert run_shell(second) == "west\n"


def test_sreport_federation_output_matches_slurm():
    with AccountingSandbox(Deployment("flurmdbd", "sqlite", "slurmctld"), nodes=()) as sandbox:
        sandbox.check_output("sacctmgr -i add cluster other")
        sandbox.check_output("sacctmgr -i add account physics,biology; sacctmgr -i add user alice,bob account=physics")
        sandbox.check_output(
            "python -m tests.support.accounting.sample_history 24.11; python -m "
            "tests.support.accounting.sample_history 24.11 other"
        )
        sandbox.check_output("sacctmgr -i rollup 2024-01-30 2024-02-03")
        sandbox.check_output("sacctmgr -i add federation far clusters=testc,other")
        sandbox.wait_until("scontrol show federation | grep -q far")
        for report in ("utilization", "AccountUtilizationByUser"):
            command = f"sreport -nP --federation cluster {report} start=2024-01-30 end=2024-02-03"
            output = sandbox.check_output(f"flurm {command}")
            assert output == sandbox.check_output(command) and output.startswith("FED:far|")
