"""With three controllers, a new leader continues from the previous leader's scheduling state."""

import pytest

from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, ha_skip_reason
from tests.support.scheduling.scenario import SHELL_FUNCTIONS
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONFIG = {"slurm.PriorityWeightFairShare": 1000, "slurm.PriorityWeightJobSize": 100, "slurm.ScronParameters": "enable"}


def test_scheduling_state_survives_failover():
    if reason := ha_skip_reason():
        pytest.skip(reason)
    with HaCluster(**CONFIG) as cluster:

        def run_shell(text):
            return cluster.command(f"export FLURM_CONF={cluster.config_path('c1')}\n{SHELL_FUNCTIONS}{text}")

        run_shell("reserve r users=root nodes=n1; job stopped --reservation r; job waits -N 2; sleep 3")
        run_shell("scontrol suspend $(id_of stopped)")
        status_command = f"{BIN_DIR}/flurm sshare -a; squeue -n stopped,waits -o '%j %T %Q %r'; scontrol show res"
        before = run_shell(status_command)
        assert all(fragment in before for fragment in ("RawUsage", "SUSPENDED", "PENDING 1075", "ACTIVE")), before
        cluster.kill(first := cluster.wait_for_leader())
        cluster.wait_until("the original state is restored", lambda: run_shell(status_command) == before)
        cluster.start(first)
        run_shell(
            f"printf '%s\\n' '#SCRON -o /dev/null' '* * * * * echo ran >> /mnt/runs' | {BIN_DIR}/flurm scrontab -"
        )
        cluster.wait_until("it has run", lambda: run_shell("cat /mnt/runs") == "ran", 90)
        cluster.kill(cluster.wait_for_leader())
        cluster.wait_until("it has run again", lambda: run_shell("cat /mnt/runs") == "ran\nran", 90)
        run_shell("scontrol resume $(id_of stopped)")
        cluster.wait_until("it goes on", lambda: "S sleep 600" in run_shell("ps -C sleep -o s=,args="))
