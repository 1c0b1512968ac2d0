"""A site for migration tests: eight real slurmd under a real slurmctld, which FLURM then replaces.

A job submitted with `submit_blocking(..., exit_status=3)` runs until `unblock` is called with its ID, and then exits
with that status.
"""

import time

from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, CommandResult, Sandbox
from tests.support.waiting import poll

NODES = tuple(f"n{number}" for number in range(1, 9))
SBIN = f"{CLUSTER_DIR}/sbin"
CONF = """\
ClusterName=site
SlurmctldHost=ctl(127.0.0.1)
SlurmUser=root
StateSaveLocation=/mnt/cluster/state
SlurmdSpoolDir=/mnt/cluster/spool.%n
SlurmctldPidFile=/mnt/cluster/slurmctld.pid
SlurmdPidFile=/mnt/cluster/slurmd.%n.pid
SlurmctldLogFile=/mnt/cluster/slurmctld.log
SlurmdLogFile=/mnt/cluster/slurmd.%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,bf_interval=1
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
PriorityType=priority/basic
DefMemPerCPU=100
FirstJobId=70000
ReturnToService=1
KillWait=2
BatchStartTimeout=1
SlurmdParameters=config_overrides
NodeName=DEFAULT CPUs=8 Sockets=1 CoresPerSocket=8 ThreadsPerCore=1 RealMemory=2000 State=UNKNOWN
NodeName=n[1-8] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17001-17008] Feature=old
PartitionName=debug Nodes=n[1-8] Default=YES MaxTime=1:00:00 DefaultTime=10
PartitionName=long Nodes=n[3-4] MaxTime=INFINITE
"""
BLOCKING_SCRIPT = """\
#!/bin/bash
way=/mnt/alice/go.${{SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}}${{SLURM_ARRAY_TASK_ID:+_$SLURM_ARRAY_TASK_ID}}
mkfifo -m 666 $way
read word < $way
echo "$GREETING $SLURM_JOB_ID $*"
exit {exit}
"""


class MigrationSite:
    """A sandbox with both Slurm and FLURM installed."""

    def __init__(self, sandbox: Sandbox, *, links: bool = True) -> None:
        self.sandbox = sandbox
        sandbox.write("/etc/slurm/slurm.conf", CONF)
        sandbox.write("/etc/slurm/cgroup.conf", "CgroupPlugin=cgroup/v1\n")
        self.run(f"mkdir -p /etc/munge && mount -t tmpfs tmpfs /etc/munge && cp {MUNGE_KEY} /etc/munge/munge.key")
        self.run(f"mkdir -p {CLUSTER_DIR}/state")
        if links:
            self.run(f"{PROGRAMS}/flurm install-links {SBIN}", timeout_s=100)

    def start_slurm(self) -> None:
        """Start slurmctld and every slurmd, and wait until all nodes are idle."""
        self.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log")
        self.wait_for_output("scontrol ping", "UP")
        for node in NODES:
            self.start_node(node)
        self.wait_for_output("sinfo -h -p debug -o %D%T", "8idle\n")

    def start_node(self, node: str) -> None:
        """Start a real slurmd for `node`."""
        self.run(f"mkdir -p {CLUSTER_DIR}/spool.{node}")
        self.sandbox.spawn(["slurmd", "-D", "-N", node], f"{CLUSTER_DIR}/{node}.out.log")

    def start_flurm(self) -> None:
        """Start FLURM through its `slurmctld` launcher."""
        self.run(f"{SBIN}/slurmctld", timeout_s=100)

    def flurm(self, args: str) -> CommandResult:
        """Run the `flurm` command as root."""
        return self.sandbox.run(f"{PROGRAMS}/flurm {args}", timeout_s=100)

    def run(self, command: str, user: str = "root", timeout_s: int = 30) -> str:
        """Run a command, assert that it succeeds and return its stdout."""
        env = {"GREETING": "hello"}
        outcome = self.sandbox.run(command, user, env=env, timeout_s=timeout_s)
        assert outcome.exit == 0, f"{command}: {outcome}"
        return outcome.stdout

    def submit_blocking(self, options: str = "", exit_status: int = 0, arguments: str = "") -> int:
        """Submit a job as alice that runs until `unblock` is called, and return its ID."""
        self.sandbox.write(f"/mnt/alice/exit{exit_status}.sh", BLOCKING_SCRIPT.format(exit=exit_status), "alice", 0o755)
        output = self.run(f"sbatch --parsable {options} exit{exit_status}.sh {arguments}", "alice")
        return int(output)

    def unblock(self, *job_ids: int | str) -> None:
        """Let blocking jobs exit, waiting for them to start if necessary. Name array tasks as squeue does."""
        paths = " ".join(f"/mnt/alice/go.{job_id}" for job_id in job_ids)
        self.run(f"for path in {paths}; do until [ -p $path ]; do sleep 0.02; done; echo go > $path; done")

    def wait_for_output(self, command: str, expected: str, timeout_s: float = 30) -> str:
        """Repeat a command until its stdout contains `expected`, and return that stdout."""
        output = poll(lambda: self.sandbox.run(command).stdout, timeout_s, 0.05, lambda output: expected in output)
        if expected not in output:
            logs = self.sandbox.run(f"tail -n 20 {CLUSTER_DIR}/slurmctld.log").stdout
            raise AssertionError(f"{command} printed {output!r}, not {expected!r}\n{logs}")
        return output

    def wait_for_end(self, job_id: int | str, timeout_s: float = 30) -> tuple[str, str]:
        """Wait until a job has ended and left COMPLETING, and return its state and exit code."""
        deadline = time.monotonic() + timeout_s
        while True:
            record = self.run(f"scontrol -o show job {job_id}")
            fields = dict(token.split("=", 1) for token in record.split() if "=" in token)
            if fields["JobState"] not in ("PENDING", "RUNNING", "COMPLETING", "SUSPENDED"):
                return fields["JobState"], fields["ExitCode"]
            if time.monotonic() > deadline:
                logs = self.sandbox.run(f"tail -n 20 {CLUSTER_DIR}/slurmctld.log").stdout
                raise AssertionError(f"{record}\n{logs}")
            time.sleep(0.05)
