"""A cluster in a sandbox whose nodes start like pods or cloud instances.

The controller and flurmdbd run under Slurm's command lines. Each node has its own host name, IP address,
spool directory and two mock NVIDIA GPUs. A configless node sees nothing of /etc/slurm except slurm.key.
"""

import json
import shlex
import time

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox

_COMMON = f"""\
ClusterName=site
SlurmctldHost=ctl(10.78.0.10)
SlurmctldPort=6817
SlurmdPort=6818
SlurmUser=root
StateSaveLocation={CLUSTER_DIR}/state
SlurmctldLogFile={CLUSTER_DIR}/ctld.log
SlurmdLogFile={CLUSTER_DIR}/%n.log
SlurmdSpoolDir=/run/spool
SlurmdPidFile=/run/spool/pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
AuthAltTypes=auth/jwt
AuthAltParameters=jwt_key=/etc/slurm/jwt.key
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=ctl
AccountingStoragePort=6819
AccountingStorageTRES=gres/gpu
GresTypes=gpu
"""
_DBD = f"""\
DbdHost=ctl
DbdPort=6819
SlurmUser=root
LogFile={CLUSTER_DIR}/dbd.log
StorageType=accounting_storage/mysql
StorageLoc=sqlite:///{CLUSTER_DIR}/accounting.db
"""
_NETWORK = """
set -e
ip link add site type bridge; ip address add 10.78.0.10/24 dev site; ip link set site up
printf '127.0.0.1 localhost\n10.78.0.10 ctl\n' > /mnt/etc/hosts
for i in 1 2; do
    ip netns add n$i; ip link add n$i type veth peer name eth0 netns n$i; ip link set n$i master site up
    nsenter --net=/run/netns/n$i sh -ec "ip address add 10.78.0.$i/24 dev eth0; ip link set eth0 up; ip link set lo up"
    ! grep -q ^NodeName= /etc/slurm/*.conf || echo 10.78.0.$i n$i >> /mnt/etc/hosts  # Dynamic nodes are not in DNS.
done
"""
_ENTER_NODE = r"""
set -e
name=$0 root=$1; shift
hostname $name
echo $$ > /mnt/cluster/$name.pid
own=$(mktemp -d /mnt/cluster/$name.XXXX)
mkdir -p $own/{dev/shm,dev/pts,etc,run,spool,driver,pci} /run/slurm /run/spool
cp -a /dev/{null,zero,random,urandom,fd,stdin,stdout,stderr} $own/dev
for i in 0 1; do
    bus=0000:1$i:00.0
    mknod -m666 $own/dev/nvidia$i c 1 3
    mkdir -p $own/driver/nvidia/gpus/$bus $own/pci/bus/pci/devices/$bus
    printf 'Model: \t\t NVIDIA H100\nGPU UUID: \t GPU-%s\nDevice Minor: \t %s\n' $name$i $i \
        > $own/driver/nvidia/gpus/$bus/information
    cat /sys/devices/system/cpu/online > $own/pci/bus/pci/devices/$bus/local_cpulist
done
mkdir $own/pci/bus/pci/drivers; ln -s ../devices $own/pci/bus/pci/drivers/nvidia
! grep -q auth/slurm /etc/slurm/slurm.conf || cp -a /etc/slurm/slurm.key $own/etc
[[ "$*" != *--conf-server* ]] || mount -n --bind $own/etc $root/etc/slurm
for pair in run:run/slurm spool:run/spool driver:proc/driver dev:dev; do
    mount -n --bind $own/${pair%:*} $root/${pair#*:}
done
[ $root = / ] || mount -n --bind /sys $root/sys
mount -n --bind $own/pci/bus $root/sys/bus
exec chroot $root "$@"
"""
_RECORDER = f'#!/bin/sh\necho ${{0##*/}} "$@" ${{SLURM_NODE_NAME:-$SLURMD_NODENAME}} >> {CLUSTER_DIR}/calls\n'


class VendorSite(Sandbox):
    """A FLURM controller and flurmdbd with the clients of Slurm 26.05. `daemon` is "slurmd" or "flurmd"."""

    def __init__(self, daemon: str) -> None:
        super().__init__(chroots.BY_RELEASE["26.05"].ensure())
        self.daemon = daemon
        self._running = {}

    def start(self, files: dict[str, str], scripts: str = "") -> None:
        """Write files to /etc/slurm and start the servers. The named scripts only record their calls."""
        self.use_foreign_clients()
        self.output("set -e; for d in /etc/munge /var/{lib,log,spool}; do mount -t tmpfs -o mode=755 tmpfs $d; done")
        self.output(f"cp -a {MUNGE_KEY} /etc/munge")
        files = {"cgroup.conf": "CgroupPlugin=disabled\n", **files, "slurm.conf": _COMMON + files["slurm.conf"]}
        for name, text in files.items():
            self.write(f"/etc/slurm/{name}", text)
        for name in scripts.split():
            self.write(f"/etc/slurm/{name}", _RECORDER, mode=0o755)
        auth = "".join(line for line in files["slurm.conf"].splitlines(keepends=True) if line.startswith("Auth"))
        for name, text in {"slurm.key": "k" * 64, "jwt.key": "j" * 32, "slurmdbd.conf": _DBD + auth}.items():
            self.write(f"/etc/slurm/{name}", text, mode=0o600)
        self.write(f"{CLUSTER_DIR}/rest.toml", "[flurm]\nhttp_port = 9090\n")
        self.output(_NETWORK)
        self.spawn([f"{PROGRAMS}/flurmdbd", "-D"], f"{CLUSTER_DIR}/dbd.out.log")
        self.start_controller()
        self.wait_for(f"grep -c -m1 'registered with the accounting daemon' {CLUSTER_DIR}/ctl.out.log", "1")

    def start_controller(self) -> None:
        """Start the controller and wait until it is ready."""
        command = f"echo $$ > ctl.pid; FLURM_CONF=$PWD/rest.toml exec {PROGRAMS}/flurm slurmctld -D"
        self._running["ctl"] = self.spawn(["sh", "-c", command], f"{CLUSTER_DIR}/ctl.out.log")
        self.wait_for("curl -fs -o /dev/null ctl:6817/readyz && echo ready", "ready")

    def start_node(self, name: str, options: str) -> None:
        """Start a node's daemon with these slurmd options."""
        is_real = self.daemon == "slurmd"
        program = [str(self.foreign_root), "slurmd"] if is_real else ["/", f"{PROGRAMS}/flurm", "slurmd"]
        command = ["nsenter", f"--net=/run/netns/{name}", "unshare", "--mount", "--uts"]
        command += ["bash", "-c", _ENTER_NODE, name, *program, "-D"]
        self._running[name] = self.spawn([*command, *shlex.split(options)], f"{CLUSTER_DIR}/{name}.out.log")

    def stop(self, name: str) -> None:
        """Stop the daemon of a node, or the controller "ctl"."""
        self.output(f"kill $(cat {CLUSTER_DIR}/{name}.pid)")
        self._running.pop(name).wait(60)

    def output(self, command: str, user: str = "root") -> str:
        """Return the stripped output of a shell command, which must succeed."""
        result = self.run(command, user, timeout_s=90)
        assert result.exit == 0, f"{command}: {result}\n{self._logs()}"
        return result.stdout.strip()

    def wait_for(self, command: str, expected: str, *, foreign: bool = False) -> None:
        """Repeat a shell command until it prints the expected words."""
        deadline = time.monotonic() + 60
        while (result := self.run(command, foreign=foreign)).stdout.split() != expected.split():
            assert time.monotonic() < deadline, f"{command}: {result}\n{self._logs()}"
            time.sleep(0.3)

    def wait_for_calls(self, script: str, *calls: str) -> None:
        """Wait until a script has run with exactly these arguments, followed by the node's name if it ran on one."""
        self.wait_for(f"sed -n 's/^{script} //p' {CLUSTER_DIR}/calls | sort -u", " ".join(calls))

    def post(self, path: str, body: dict[str, object]) -> None:
        """Send a REST request with root's token, as an operator does."""
        self.output(
            'export $(scontrol token); curl -sS --fail-with-body -H "X-SLURM-USER-TOKEN: $SLURM_JWT" '
            f"127.0.0.1:9090/slurm/v0.0.44/{path} --json {shlex.quote(json.dumps(body))}"
        )

    def _logs(self) -> str:
        return self.run(f"tail -n 7 {CLUSTER_DIR}/*.out.log /mnt/alice/out; sinfo -N -o '%N %T %E'; squeue").stdout
