"""A site with Slurm 24.11, slurmdbd and an odd queue goes over, and its jobs end as they would have."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.slurm.migration import SBIN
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
WAIT = "#!/bin/sh\ntouch at.$1; until [ -e go ]; do sleep 0.1; done; exit ${2:-0}\n"
QUEUE = """set -e
sbatch -o het.out -w n1 : -w n2 --wrap './wait het; srun --het-group=0,1 printenv SLURMD_NODENAME'
until [ -e at.het ]; do sleep 0.1; done
sbatch -J steps -w n1 --wrap 'srun true; srun -J long ./wait steps 3; srun -J last true'
sbatch -J first -q one -w n2 --wrap './wait first'
until [ -e at.first ]; do sleep 0.1; done
sbatch -J second -q one -w n3 --wrap true
setsid srun -w n2 echo served > srun.out 2>&1 &
echo '0 3 1 1 * true' | scrontab -
"""


def test_a_living_site_goes_on():
    if reason := why_not("24.11"):
        pytest.skip(reason)
    with Office(Cast("slurmdbd", "mariadb", "slurmctld", "slurmd"), "24.11", CONF, ("n1", "n2", "n3")) as site:
        site.does(f"cp /mnt/cluster/munge.key /etc/munge; flurm install-links {SBIN}", host=True)
        site.does(f"{ACCOUNTS}; scontrol create nodename=d1 state=future; strigger --set --node --down -p /bin/true")
        site.write("/mnt/alice/wait", WAIT, "alice", 0o755)
        site.until("sbatch --test-only -q one --wrap true", user="alice")
        site.does(QUEUE, "alice")
        site.until("[ -e at.steps ] && squeue -h -n echo | grep -q PD", user="alice")
        site.does("scontrol update node=n2 state=drain reason=wait; scontrol suspend $(squeue -h -n first -o %i)")
        site.until("sacct -nX --name first -o state | grep -q SUSPENDED")
        shown = "squeue -h -S i -o '%i %T'; squeue -hs -o %i | sort; scrontab -u alice -l; strigger --get"
        before, het = site.does(shown), int(site.does("squeue -h -o %A | sort | head -1"))

        said = site.does(
            f"FLURM_IMPORT_ACCOUNTING=left flurm import --from ctl --shutdown; {SBIN}/slurmctld", host=True
        )
        assert [words for words in ("with differences", "Not imported", "partition all") if words in said] == []
        site.until("squeue -h -n second -o %r | grep -q QOSMaxJobs")
        assert site.does(shown) == before
        assert "State=FUTURE+DYNAMIC_NORM " in site.does("scontrol --future show node d1")
        refused = site.tries(f"{SBIN}/slurmd -N n1", host=True)
        assert (refused.exit, f"still runs job {het}, {het + 2} on n1" in refused.stderr) == (1, True)

        site.does("scontrol resume $(squeue -h -n first -o %i); scontrol update node=n2 state=resume")
        site.does("touch /mnt/alice/go")
        site.until("[ $(squeue -h | wc -l) = 1 ] && grep -q served /mnt/alice/srun.out")
        assert sorted(site.read("/mnt/alice/het.out").split()) == ["n1", "n2"]
        ended = "true:COMPLETED long:FAILED last:COMPLETED"
        site.until(f"sacct -nP --delimiter : -j {het + 2} -o jobname,state | xargs | grep -q '{ended}'")
        site.until("! sacct -n -o state | grep -qE 'RUNNING|SUSPENDED'")
