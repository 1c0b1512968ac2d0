"""Detached `slurmctld` and `slurmd` restart in place, although SlurmUser can no longer read the MUNGE key."""

import contextlib
import sys
from pathlib import Path

import pytest

from tests.support.faults.ha_cluster import BIN_DIR, ha_skip_reason
from tests.support.faults.hot_upgrade_helpers import SOURCE_ROOT
from tests.support.slurm.sandbox import MUNGE_KEY, Sandbox
from tests.support.upgrade.next_release import CHANGED_RECORD, make_release
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]

SLURM_CONF = """\
ClusterName=site
SlurmctldHost=localhost
SlurmUser=bob
StateSaveLocation=/mnt/state
SlurmdSpoolDir=/mnt/spool
SlurmctldPidFile=/mnt/slurmctld.pid
SlurmdPidFile=/mnt/slurmd.pid
SlurmctldLogFile=/mnt/log/slurmctld.log
SlurmdLogFile=/mnt/slurmd.log
ProctrackType=proctrack/linuxproc
NodeName=n1 NodeAddr=127.0.0.1 CPUs=1
PartitionName=all Nodes=ALL Default=YES
"""
SCRIPT = f"""
set -e; PATH={BIN_DIR}:$PATH
mount -t tmpfs -o mode=700 tmpfs /etc/munge; install -m 600 {MUNGE_KEY} /etc/munge/munge.key
chmod 755 /mnt; cd /etc/slurm
flurm slurmctld -c -n 1 -f slurm.conf; flurm slurmd -N n1 -f slurm.conf
cd /mnt; sbatch --hold --wrap true
describe() {{ ps -o pid,user,nice,comm $(cat /mnt/*.pid); squeue -h -o %A; }}
describe > before
flurm upgrade /mnt/release; flurm upgrade --spool-dir /mnt/spool /mnt/release
describe | diff before -
scontrol reconfigure; srun true
# SlurmUser can neither create the pid file nor reach the log.
rm slurmctld.pid; chown root log; chmod 700 log
flurm upgrade --rollback; grep -q 'without a lock on the pid file' log/slurmctld.log
"""


@thorough_only
@pytest.mark.timeout(600)
def test_daemons_keep_their_identity_and_state():
    with contextlib.closing(Sandbox()) as sandbox:
        sandbox.expose_paths(SOURCE_ROOT, Path(sys.base_prefix))
        sandbox.write("/etc/slurm/slurm.conf", SLURM_CONF)
        make_release(sandbox.host_path("/mnt/release"), "9.0", CHANGED_RECORD)
        result = sandbox.run(SCRIPT, timeout_s=500)
        assert result.exit == 0, result.stdout + result.stderr + sandbox.read("/mnt/log/slurmctld.log")[-3000:]
        assert result.stdout.count("release 9.0 is running (restart in place)") == 2
        assert "An ordinary restart" not in result.stdout
        refused = sandbox.run(f"{BIN_DIR}/flurm upgrade --spool-dir /mnt/spool --rollback", "bob", timeout_s=120)
        assert "only root and the owner of /mnt/spool" in refused.stderr
