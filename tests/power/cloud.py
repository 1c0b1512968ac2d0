"""A controller, FLURM or slurmctld, and 100 nodes whose slurmd exist only while its programs want them to.

The programs write what they are asked into `calls`. The resume program hangs for as long as there is a file `hang`; it
never starts the two further nodes x1 and x2, and says that all is well.
"""

from __future__ import annotations

import time

from tests.slurm import roots
from tests.slurm.flurm_cluster import start_flurm
from tests.slurm.sandbox import CLUSTER_DIR, PATH, Sandbox
from tests.slurm.slurm_conf import slurm_conf

NODES = 100
_CONF = (
    "NodeName=DEFAULT CPUs=1 RealMemory=100",
    f"NodeName=c[1-{NODES}] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[18001-{18000 + NODES}] State=CLOUD",
    "NodeName=x[1-2] NodeHostname=ctl NodeAddr=127.0.0.1 Port=[17001-17002] State=CLOUD",
    f"PartitionName=cloud Nodes=c[1-{NODES}] Default=YES MaxTime=10 ResumeTimeout=300",
    "PartitionName=unsure Nodes=c1,x[1-2] MaxTime=10 ResumeTimeout=3",
    f"ResumeProgram={CLUSTER_DIR}/resume",
    f"SuspendProgram={CLUSTER_DIR}/suspend",
    f"ResumeFailProgram={CLUSTER_DIR}/fail",
    "SlurmdTimeout=300",
    "TreeWidth=1000",
)
_BEGIN = """#!/bin/sh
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


class Cloud:
    """Up when the controller answers; a context manager. `conf`: further lines of slurm.conf."""

    def __init__(self, release: str, *conf: str, flurm: bool) -> None:
        self._foreign = release != "22.05"
        root = roots.BY_RELEASE[release].ensure() if self._foreign else None
        self.sandbox = sandbox = Sandbox(root)
        try:
            enter = f"chroot {root}" if root and flurm else ""
            for name, text in _PROGRAMS.items():
                text = (_BEGIN + text).format(path=PATH, directory=CLUSTER_DIR, enter=enter)
                sandbox.write(f"{CLUSTER_DIR}/{name}", text, mode=0o755)
            lines = slurm_conf(more=(*_CONF, *conf)).splitlines(keepends=True)
            text = "".join(line for line in lines if not (line.startswith("PartitionName") and "Nodes=n[" in line))
            sandbox.write("/etc/slurm/slurm.conf", text)
            sandbox.write("/etc/slurm/cgroup.conf", f"CgroupPlugin={'disabled' if root else 'cgroup/v1'}\n")
            if flurm:
                self.flurm = start_flurm(sandbox, text, nodes=())
            else:
                sandbox.run(f"mkdir {CLUSTER_DIR}/state")
                sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self._foreign)
            self.until("scontrol ping | grep -o UP", "UP")
        except BaseException:
            sandbox.close()
            raise

    def __enter__(self) -> Cloud:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def say(self, command: str, user: str = "root") -> str:
        """All that a command prints, run with the clients of the release."""
        done = self.sandbox.run(command, user=user, foreign=self._foreign, timeout_s=120)
        return (done.stdout + done.stderr).strip()

    def until(self, command: str, wanted: str, deadline_s: float = 120) -> None:
        """Wait until a command prints this; raises AssertionError with the controller's log."""
        give_up_s = time.monotonic() + deadline_s
        while (seen := self.say(command)) != wanted:
            if time.monotonic() > give_up_s:
                logs = self.say(f"sinfo; squeue; cd {CLUSTER_DIR}; cat calls; tail -n 30 *.out.log")
                raise AssertionError(f"`{command}` prints {seen!r}, not {wanted!r}\n{logs}")
            time.sleep(0.2)
