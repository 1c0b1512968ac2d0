"""Three controllers with hand-written files and keys, on one machine and without root, outlive their leader."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.thorough import thorough_only

PORT = re.compile(r"\b7\d{3}\b")
STOP_DAEMONS_ON_EXIT = """trap 'set +e; kill $(jobs -p); for f in ctl?.toml; do flurm stop --config $f; done' EXIT\n"""
SCRIPT = """\
mkdir ~/flurm-ha && cd ~/flurm-ha
flurm cert bootstrap --cluster tutorial tls ctl1 ctl2 ctl3
(umask 077 && head -c 128 /dev/urandom > munge.key)
configure() {
name=$1 port=$2 raft_port=$3
mkdir $name && cp -rp tls/$name $name/tls
cat > $name.toml <<END
[flurm]
cluster_name = "tutorial"
controller_name = "$name"
slurmctld_host = "127.0.0.1"
slurmctld_port = $port
raft_port = $raft_port
slurmd_port = 7201
http_port = 0
state_dir = "$PWD/$name"
munge_key = "$PWD/munge.key"
controllers = [
  { name = "ctl1", host = "127.0.0.1", port = 7001, raft_port = 7101 },
  { name = "ctl2", host = "127.0.0.1", port = 7002, raft_port = 7102 },
  { name = "ctl3", host = "127.0.0.1", port = 7003, raft_port = 7103 },
]

[flurm.slurmd]
node_name = "node1"
spool_dir = "$PWD/node1"

[[flurm.nodes]]
name = "node1"
address = "127.0.0.1"
cpus = 1
memory = "512M"
END
}
configure ctl1 7001 7101
configure ctl2 7002 7102
configure ctl3 7003 7103
for name in ctl1 ctl2 ctl3; do flurm start --config $name.toml & done; wait
export FLURM_CONF=$PWD/ctl2.toml
flurmd --foreground > node1.log 2>&1 &
node_pid=$!
flurm run hostname
flurm cluster status
flurm cluster force-election --config ctl1.toml
flurm sbatch --output survivor.out --wrap 'sleep 10; echo "survived the failover"'
flurm stop --config ctl1.toml
flurm cluster status
flurm run echo "the cluster still accepts jobs"
cat survivor.out
flurm start --config ctl1.toml
flurm cluster status
kill $node_pid
for name in ctl1 ctl2 ctl3; do flurm stop --config $name.toml; done
unset FLURM_CONF
"""


@thorough_only
@pytest.mark.timeout(300)
def test_jobs_run_after_the_leader_is_stopped(tmp_path: Path) -> None:
    documented = set(PORT.findall(SCRIPT))
    ports = dict(zip(documented, free_ports(len(documented)), strict=True))
    script = PORT.sub(lambda match: str(ports[match[0]]), SCRIPT)
    environment = os.environ | {"HOME": str(tmp_path), "PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    result = subprocess.run(
        ["timeout", "240", "bash", "-ec", STOP_DAEMONS_ON_EXIT + script], env=environment, text=True, check=False,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout
    assert {"the cluster still accepts jobs", "survived the failover"} <= set(result.stdout.splitlines()), result.stdout
