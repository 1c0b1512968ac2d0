"""Migration of a Slurm 24.11 cluster with slurmdbd and unusual jobs, which must finish normally."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.migration_site import SBIN
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.timeout(300), thorough_only]

CONF = (
    "AccountingStorageEnforce=limits,qos",
    "ScronParameters=enable",
    "MaxNodeCount=9",
    "PartitionName=all Nodes=ALL",
)
ACCOUNTS = """sacctmgr -i add account lab; sacctmgr -i add qos one maxjobspu=1
sacctmgr -i add user alice account=lab qos=normal,one defaultqos=normal"""
WAIT_SCRIPT = "#!/bin/sh\ntouch at.$1; until [ -e go ]; do sleep 0.1; done; exit ${2:-0}\n"
SUBMIT_JOBS = """set -e
sbatch -o het.out -w n1 : -w n2 --wrap './wait het; srun --het-group=0,1 printenv SLURMD_NODENAME'
until [ -e at.het ]; do sleep 0.1; done
sbatch -J steps -w n1 --wrap 'srun true; srun -J long ./wait steps 3; srun -J last true'
sbatch -J first -q one -w n2 --wrap './wait first'
until [ -e at.first ]; do sleep 0.1; done
sbatch -J second -q one -w n3 --wrap true
setsid srun -w n2 echo served > srun.out 2>&1 &
echo '0 3 1 1 * true' | scrontab -
"""


def test_busy_cluster_keeps_running_after_import():
    if reason := accounting_skip_reason("24.11"):
        pytest.skip(reason)
    with AccountingSandbox(
        Deployment("slurmdbd", "mariadb", "slurmctld", "slurmd"), "24.11", CONF, ("n1", "n2", "n3")
    ) as site:
        site.check_output(f"cp /mnt/cluster/munge.key /etc/munge; flurm install-links {SBIN}", host=True)
        site.check_output(
            f"{ACCOUNTS}; scontrol create nodename=d1 state=future; strigger --set --node --down -p /bin/true"
        )
        site.write("/mnt/alice/wait", WAIT_SCRIPT, "alice", 0o755)
        site.wait_until("sbatch --test-only -q one --wrap true", user="alice")
        site.check_output(SUBMIT_JOBS, "alice")
        site.wait_until("[ -e at.steps ] && squeue -h -n echo | grep -q PD", user="alice")
        site.check_output(
            "scontrol update node=n2 state=drain reason=wait; scontrol suspend $(squeue -h -n first -o %i)"
        )
        site.wait_until("sacct -nX --name first -o state | grep -q SUSPENDED")
        show_state = "squeue -h -S i -o '%i %T'; squeue -hs -o %i | sort; scrontab -u alice -l; strigger --get"
        before, het = site.check_output(show_state), int(site.check_output("squeue -h -o %A | sort | head -1"))

        output = site.check_output(
            f"FLURM_IMPORT_ACCOUNTING=left flurm import --from ctl --shutdown; {SBIN}/slurmctld", host=True
        )
        assert [phrase for phrase in ("with differences", "Not imported", "partition all") if phrase in output] == []
        site.wait_until("squeue -h -n second -o %r | grep -q QOSMaxJobs")
        assert site.check_output(show_state) == before
        assert "State=FUTURE+DYNAMIC_NORM " in site.check_output("scontrol --future show node d1")
        refused = site.try_run(f"{SBIN}/slurmd -N n1", host=True)
        assert (refused.exit, f"still runs job {het}, {het + 2} on n1" in refused.stderr) == (1, True)

        site.check_output("scontrol resume $(squeue -h -n first -o %i); scontrol update node=n2 state=resume")
        site.check_output("touch /mnt/alice/go")
        site.wait_until("[ $(squeue -h | wc -l) = 1 ] && grep -q served /mnt/alice/srun.out")
        assert sorted(site.read("/mnt/alice/het.out").split()) == ["n1", "n2"]
        step_states = "true:COMPLETED long:FAILED last:COMPLETED"
        site.wait_until(f"sacct -nP --delimiter : -j {het + 2} -o jobname,state | xargs | grep -q '{step_states}'")
        site.wait_until("! sacct -n -o state | grep -qE 'RUNNING|SUSPENDED'")
