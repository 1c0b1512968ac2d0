"""`--json` in Slurm's clients, which reads every array in FLURM's replies and crashes on a short one."""

import json

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.cluster import ALL_RELEASES
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
SITE_CONF = (
    "SelectTypeParameters=CR_Core", "Licenses=solver:2", "AccountingStorageTRES=license/solver",
    "PriorityType=priority/multifactor", "PriorityWeightTRES=cpu=10,license/solver=5",
)  # fmt: skip
SETUP = """set -e
sacctmgr -i add account physics grptres=license/solver=2
sacctmgr -i add user alice account=physics
scontrol create reservation starttime=now+1day duration=10 users=root nodes=n1 corecnt=1
srun -w n1,n2 true
sbatch -w n1,n2 -n3 -L solver --wrap 'srun sleep 600'
sbatch -p debug,long -N2 --exclusive --array=1-3 --wrap true
sbatch -H -n1 --wrap true : -n1
"""
IN_ALL_RELEASES = ("squeue", "sinfo", "sacct")
SINCE_24_11 = (
    "sdiag", "sshare -a", "squeue -s", "squeue -t all",
    *(f"scontrol show {each}" for each in ("job", "node", "partition", "reservation", "step", "licenses")),
    *(f"sacctmgr show {each}" for each in ("qos", "assoc", "user", "account", "cluster", "tres")),
)  # fmt: skip


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_clients_print_a_busy_cluster_without_consumable_memory(release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("embedded", controller="flurm"), release, SITE_CONF) as cluster:
        cluster.check_output(SETUP)
        cluster.wait_until("squeue -h -s -o %j | grep -q sleep")
        for command in IN_ALL_RELEASES + (SINCE_24_11 if cluster.foreign else ()):
            assert json.loads(cluster.check_output(f"{command} --json"))["errors"] == [], command
        for command in ("scontrol -d show job", "scontrol show assoc_mgr", "sprio -l", "sshare -al", "sstat -a 70001"):
            assert cluster.check_output(command), command
