"""One side's controller and nodes in a sandbox, and the faults that can be injected into them.

Each boot of a node creates new network, PID, mount and time namespaces, so its daemon sees a new boot ID and an uptime
that starts at zero. The spool directory survives. All nodes share the jobs' directory, even during a partition.
"""

import shlex
import shutil
import time
from pathlib import Path

from bench.load import BenchError
from bench.node_faults.plan import PROBE_NODES, WORK_NODES, Job
from bench.node_faults.scoring import Line, parse_log
from bench.node_faults.sides import Side
from tests.support.slurm.chroots import BY_RELEASE
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.hosts import add_bridge
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox

NODES = (*WORK_NODES, *(node for nodes in PROBE_NODES.values() for node in nodes))
_NUMBERS = {node: number for number, node in enumerate(NODES, 1)}
_CONTROLLER_ADDRESS = "10.0.0.254"
_JOBS_DIR = f"{CLUSTER_DIR}/jobs"

_SLURM_CONF = f"""\
ClusterName=faults
SlurmctldHost=ctl({_CONTROLLER_ADDRESS})
SlurmctldPort=6817
SlurmdPort=6818
SlurmUser=root
StateSaveLocation={CLUSTER_DIR}/state
SlurmdSpoolDir={CLUSTER_DIR}/spool.%n
SlurmdPidFile=/run/node/slurmd.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
PriorityType=priority/basic
MinJobAge=36000
SlurmdParameters=config_overrides
NodeName={",".join(NODES)} CPUs=1 RealMemory=1000
PartitionName=work Nodes={",".join(WORK_NODES)} State=DOWN
""" + "".join(f"PartitionName={name} Nodes={','.join(nodes)}\n" for name, nodes in PROBE_NODES.items())

_FLURM_TOML_PATH = f"{CLUSTER_DIR}/flurm.toml"
_FLURM_TOML = f"""\
[flurm]
slurm_conf = "/etc/slurm/slurm.conf"
munge_key = "{MUNGE_KEY}"
state_dir = "{CLUSTER_DIR}/state"
log_dir = "{CLUSTER_DIR}/log"
quarantine = true
"""

_BOOT = f"""
hostname $node
read -r pid _ < /proc/self/stat  # This is still the sandbox's /proc.
echo $pid > $node.pid
ip link add eth0 address $mac type veth peer name $node netns /proc/1/ns/net
nsenter --net=/proc/1/ns/net ip link set dev $node up master bridge
ip address add $address/24 dev eth0; ip link set eth0 up; ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/munge /run/node
[ -z "$root" ] || mount --bind /run $root/run
mount -t tmpfs -o ro tmpfs /sys/fs/cgroup
mount -t proc proc $root/proc
cat /proc/sys/kernel/random/uuid > /run/node/boot_id
mount --bind /run/node/boot_id $root/proc/sys/kernel/random/boot_id
[ $node = $node_without_data ] || touch /run/node/data
munged --key-file={MUNGE_KEY} --log-file=/run/munge/log --seed-file=/run/munge/seed
chroot $root/ "$@" &
while :; do sleep infinity & wait $!; done
"""

_SCRIPT = """\
#!/bin/bash
#SBATCH --job-name={job.name} --nodes={job.nodes} --time=10 --open-mode=append
{side.directives}
name={job.name}$SLURM_ARRAY_TASK_ID
checkpoint=$(sort -n $name.checkpoints 2>/dev/null | tail -1)
{launcher} bash payload.sh $name ${{checkpoint:-0}} {job.ticks} && exit
{side.on_failure}
exit 1
"""


class Cluster:
    """The daemons of one side. Closing `sandbox` kills them."""

    def __init__(self, side: Side, node_without_data: str) -> None:
        self.side, self._node_without_data = side, node_without_data
        self._is_foreign = side.release in BY_RELEASE
        self.sandbox = Sandbox(BY_RELEASE[side.release].directory() if self._is_foreign else None)

    def start(self) -> None:
        """Start the controller and boot the nodes, without waiting for them."""
        sandbox = self.sandbox
        add_bridge(sandbox, _CONTROLLER_ADDRESS)
        hosts = "".join(f"10.0.0.{number} {node}\n" for node, number in _NUMBERS.items())
        sandbox.write("/etc/hosts", f"127.0.0.1 localhost\n{_CONTROLLER_ADDRESS} ctl\n{hosts}")
        sandbox.write("/etc/slurm/slurm.conf", f"{_SLURM_CONF}{self.side.conf}\n")
        self._run(f"mkdir -m 777 {_JOBS_DIR} {_JOBS_DIR}/ticks")
        sandbox.write(f"{_JOBS_DIR}/payload.sh", Path(__file__).with_name("payload.sh").read_text())
        if self.side.is_flurm:
            sandbox.write(_FLURM_TOML_PATH, _FLURM_TOML)
            daemon = [str(PROGRAMS / "flurm"), "foreground", "--config", _FLURM_TOML_PATH]
        else:
            sandbox.write("/etc/slurm/cgroup.conf", f"CgroupPlugin={'disabled' if self._is_foreign else 'cgroup/v1'}\n")
            self._run(f"mkdir {CLUSTER_DIR}/state")
            daemon = ["slurmctld", "-D"]
        # Linux divides CPU time among sessions, so daemons in one session would starve each other on a busy host.
        sandbox.spawn(["setsid", *daemon], f"{CLUSTER_DIR}/controller.log", foreign=self._is_foreign)
        for node in NODES:
            self.boot(node)

    def boot(self, node: str) -> None:
        """Power a node on, which starts its daemon."""
        daemon = ["slurmd", "-D", "-N", node]
        if self.side.is_flurm:
            daemon = [str(PROGRAMS / "flurmd"), "-D", "-N", node, "--config", _FLURM_TOML_PATH]
            daemon += ["--spool-dir", f"{CLUSTER_DIR}/spool.{node}"]
        variables = {
            "node": node,
            "address": f"10.0.0.{_NUMBERS[node]}",
            "mac": f"02:00:00:00:01:{_NUMBERS[node]:02x}",
            "root": str(self.sandbox.foreign_root or ""),
            "node_without_data": self._node_without_data,
        }
        uptime_s = int(time.clock_gettime(time.CLOCK_BOOTTIME))
        unshare = shlex.split(f"setsid unshare --uts --mount --net --pid --time --boottime=-{uptime_s} --fork")
        self.sandbox.spawn(
            [*unshare, "bash", "-ec", _BOOT, "boot", *daemon], f"{CLUSTER_DIR}/{node}.log", env=variables
        )

    def power_off(self, node: str) -> float:
        """Disconnect a node and kill its processes, so that its peers get no reply at all. Return the time."""
        kill = f"kill -KILL $(<{CLUSTER_DIR}/{node}.pid)"
        # The open descriptor keeps the kernel from deleting the link in the background, possibly after the next boot.
        hold = f"exec 3</proc/$(<{CLUSTER_DIR}/{node}.pid)/ns/net"
        return float(
            self._run(
                f"{hold}; echo $EPOCHREALTIME; ip link set dev {node} nomaster; {kill}; ip link delete dev {node}"
            )
        )

    def disconnect(self, node: str) -> None:
        """Drop all packets to and from a node."""
        self._run(f"ip link set dev {node} nomaster")

    def reconnect(self, node: str) -> None:
        """End a node's partition."""
        self._run(f"ip link set dev {node} master bridge")

    def submit(self, job: Job, partition: str) -> None:
        """Submit a job with Slurm's sbatch."""
        launcher = "srun --kill-on-bad-exit" if job.nodes > 1 else ""
        self.sandbox.write(
            path := f"{_JOBS_DIR}/{job.name}.sh", _SCRIPT.format(job=job, side=self.side, launcher=launcher)
        )
        array = f"--array=1-{job.array_size}" if job.array_size else ""
        job_id = int(self.run_client(f"sbatch --parsable -D {_JOBS_DIR} -p {partition} {array} {path}", job.user))
        # Without a fixed priority, Slurm 26.05 moves a requeued job to the end of the queue.
        if partition == "work":
            self.run_client(f"scontrol update JobId={job_id} Priority={1_000_000 - job_id}")

    def is_idle(self, partition: str) -> bool:
        """Return whether the controller answers and reports all nodes of a partition as idle."""
        return self.sandbox.run(f"sinfo -h -p {partition} -o %T", foreign=self._is_foreign).stdout == "idle\n"

    def read_log(self, name: str) -> list[Line]:
        """Return what the job or array task with this name has logged."""
        return parse_log(self.sandbox.read(f"{_JOBS_DIR}/{name}.log"))

    def save_logs(self, directory: Path) -> None:
        """Copy the logs of the daemons and jobs out of the sandbox."""
        ignored = shutil.ignore_patterns("spool.*", "state", "ticks", "*.key")
        shutil.copytree(self.sandbox.host_path(CLUSTER_DIR), directory, ignore=ignored, dirs_exist_ok=True)

    def run_client(self, command: str, user: str = "root") -> str:
        """Run one of Slurm's commands in this side's release, and return its output."""
        return self._run(command, user, self._is_foreign)

    def _run(self, command: str, user: str = "root", foreign: bool = False) -> str:
        result = self.sandbox.run(f"set -e; {command}", user, foreign=foreign)
        if result.exit:
            raise BenchError(f"{self.side.label}: `{command}` exited with {result.exit}: {result.stderr.strip()}")
        return result.stdout
