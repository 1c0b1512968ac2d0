"""A real controller, FLURM or slurmctld, with 100 cloud nodes whose slurmd are started on demand.

The power saving programs log their arguments to the file `calls`. The resume program blocks while a file `hang` exists.
For the two extra nodes x1 and x2 it reports success but starts nothing.
"""

import time

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.sandbox import CLUSTER_DIR, PATH, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf

NODE_COUNT = 100
_CONF = (
    "NodeName=DEFAULT CPUs=1 RealMemory=100",
    f"NodeName=c[1-{NODE_COUNT}] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[18001-{18000 + NODE_COUNT}] State=CLOUD",
    "NodeName=x[1-2] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17001-17002] State=CLOUD",
    f"PartitionName=cloud Nodes=c[1-{NODE_COUNT}] Default=YES MaxTime=10 ResumeTimeout=300",
    "PartitionName=unsure Nodes=c1,x[1-2] MaxTime=10 ResumeTimeout=3",
    f"ResumeProgram={CLUSTER_DIR}/resume",
    f"SuspendProgram={CLUSTER_DIR}/suspend",
    f"ResumeFailProgram={CLUSTER_DIR}/fail",
    "SlurmdTimeout=300",
    "TreeWidth=1000",
)
_SCRIPT_HEADER = """#!/bin/sh
export PATH={path}; cd {directory}
echo "${{0##*/}} $1" >> calls
"""
_PROGRAMS = {
    "resume": """cp "$SLURM_RESUME_FILE" resume.json; echo "$SLURM_RESUME_FILE" > resume.path
sleep 1  # slurmctld knows a boot to the second, and waits on where it may have been before its call
while [ -e hang ]; do sleep 0.2; done
for node in $({enter} scontrol show hostnames "$1"); do
    [ $node = ${{node#x}} ] || continue
    mkdir -p spool.$node; setsid sh -c "{enter} slurmd -D -b -N $node &" > /dev/null 2>&1
done
""",
    "suspend": """for node in $({enter} scontrol show hostnames "$1"); do
    [ ! -e slurmd.$node.pid ] || {{ kill -KILL $(cat slurmd.$node.pid); rm slurmd.$node.pid; }}
done
""",
    "fail": "",
}


class CloudCluster:
    """A context manager for a sandboxed cluster with cloud nodes.

    The constructor returns once the controller responds. `conf` holds extra slurm.conf lines.
    """

    def __init__(self, release: str, *conf: str, flurm: bool) -> None:
        self._uses_chroot = release != "22.05"
        root = chroots.BY_RELEASE[release].ensure() if self._uses_chroot else None
        self.sandbox = sandbox = Sandbox(root)
        try:
            chroot_prefix = f"chroot {root}" if root and flurm else ""
            for name, text in _PROGRAMS.items():
                text = (_SCRIPT_HEADER + text).format(path=PATH, directory=CLUSTER_DIR, enter=chroot_prefix)
                sandbox.write(f"{CLUSTER_DIR}/{name}", text, mode=0o755)
            lines = slurm_conf(extra_lines=(*_CONF, *conf)).splitlines(keepends=True)
            text = "".join(line for line in lines if not (line.startswith("PartitionName") and "Nodes=n[" in line))
            sandbox.write("/etc/slurm/slurm.conf", text)
            sandbox.write("/etc/slurm/cgroup.conf", f"CgroupPlugin={'disabled' if root else 'cgroup/v1'}\n")
            if flurm:
                self.flurm = start_flurm(sandbox, text, nodes=())
            else:
                sandbox.run(f"mkdir {CLUSTER_DIR}/state")
                sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self._uses_chroot)
            self.wait_for_output("scontrol ping | grep -o UP", "UP")
        except BaseException:
            sandbox.close()
            raise

    def __enter__(self) -> CloudCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def run_command(self, command: str, user: str = "root") -> str:
        """Run a shell command with the release's clients and return its stdout and stderr."""
        result = self.sandbox.run(command, user=user, foreign=self._uses_chroot, timeout_s=120)
        return (result.stdout + result.stderr).strip()

    def wait_for_output(self, command: str, expected: str, timeout_s: float = 120) -> None:
        """Wait until a command prints `expected`. On timeout, raise AssertionError with the controller's log."""
        expires_s = time.monotonic() + timeout_s
        while (output := self.run_command(command)) != expected:
            if time.monotonic() > expires_s:
                logs = self.run_command(f"sinfo; squeue; cd {CLUSTER_DIR}; cat calls; tail -n 30 *.out.log")
                raise AssertionError(f"`{command}` prints {output!r}, not {expected!r}\n{logs}")
            time.sleep(0.2)
