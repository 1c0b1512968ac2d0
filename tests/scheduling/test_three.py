"""Three controllers: the next leader goes on with what the last one has decided."""

import pytest

from tests.faults.controllers import PROGRAMS, Controllers, why_not
from tests.scheduling.story import SHELL
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
KEYS = {"slurm.PriorityWeightFairShare": 1000, "slurm.PriorityWeightJobSize": 100, "slurm.ScronParameters": "enable"}


def test_usage_priorities_a_reservation_a_suspended_job_and_a_crontab_outlive_the_leader():
    if reason := why_not():
        pytest.skip(reason)
    with Controllers(**KEYS) as cluster:

        def says(text):
            return cluster.command(f"export FLURM_CONF={cluster.config_of('c1')}\n{SHELL}{text}")

        says("reserve r users=root nodes=n1; job stopped --reservation r; job waits -N 2; sleep 3")
        says("scontrol suspend $(id_of stopped)")
        look = f"{PROGRAMS}/flurm sshare -a; squeue -n stopped,waits -o '%j %T %Q %r'; scontrol show res"
        before = says(look)
        assert all(each in before for each in ("RawUsage", "SUSPENDED", "PENDING 1075", "ACTIVE")), before
        cluster.kill(first := cluster.await_leader())
        cluster.await_that("all is as it was", lambda: says(look) == before)
        cluster.start(first)
        says(f"printf '%s\\n' '#SCRON -o /dev/null' '* * * * * echo ran >> /mnt/runs' | {PROGRAMS}/flurm scrontab -")
        cluster.await_that("it has run", lambda: says("cat /mnt/runs") == "ran", 90)
        cluster.kill(cluster.await_leader())
        cluster.await_that("it has run again", lambda: says("cat /mnt/runs") == "ran\nran", 90)
        says("scontrol resume $(id_of stopped)")
        cluster.await_that("it goes on", lambda: "S sleep 600" in says("ps -C sleep -o s=,args="))
