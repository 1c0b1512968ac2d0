"""A controller, FLURM or slurmctld, with one node and the burst_buffer.lua beside this file."""

from __future__ import annotations

import time
from pathlib import Path

from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.slurm.slurm_conf import slurm_conf

SCRIPT = Path(__file__).with_name("burst_buffer.lua").read_text()
_CONF = ("BurstBufferType=burst_buffer/lua", "SlurmdTimeout=300", f"MailProg={CLUSTER_DIR}/mail")


class Yard:
    """Up when its node is; a context manager. The node is the release's slurmd under either controller."""

    def __init__(self, release: str, buffer_conf: str, *, flurm: bool) -> None:
        self.is_new = release != "22.05"
        self.sandbox = sandbox = Sandbox(roots.BY_RELEASE[release].ensure() if self.is_new else None)
        try:
            text = slurm_conf(more=_CONF)
            sandbox.write("/etc/slurm/slurm.conf", text)
            sandbox.write("/etc/slurm/burst_buffer.conf", buffer_conf)
            sandbox.write("/etc/slurm/burst_buffer.lua", SCRIPT if self.is_new else SCRIPT.partition("-- since")[0])
            sandbox.write(f"{CLUSTER_DIR}/mail", f'#!/bin/sh\necho "$2" >> {CLUSTER_DIR}/mails\n', mode=0o755)
            if flurm:
                start_flurm(sandbox, text, nodes=())
            else:
                sandbox.run(f"mkdir {CLUSTER_DIR}/state")
                sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.is_new)
            self.until("scontrol ping | grep -o UP", "UP")
            start_real_slurmd(sandbox, "n1", text, self.is_new)
            self.until("sinfo -h -p debug -n n1 -o %T", "idle")
            self.until("scontrol show burst | grep -c PoolName", "2")
        except BaseException:
            sandbox.close()
            raise

    def __enter__(self) -> Yard:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def say(self, command: str, user: str = "root") -> str:
        """All that a command prints, run with the clients of the release."""
        done = self.sandbox.run(command, user=user, foreign=self.is_new, timeout_s=120)
        return (done.stdout + done.stderr).strip()

    def say_own(self, command: str) -> str:
        """The same with FLURM's commands."""
        key = f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge/"
        done = self.sandbox.run(f"{key}; {PROGRAMS}/flurm {command}", env={"SLURM_CONF": "/etc/slurm/slurm.conf"})
        return (done.stdout + done.stderr).strip()

    def until(self, command: str, wanted: str, deadline_s: float = 120) -> None:
        """Wait until a command prints this; raises AssertionError with the controller's log."""
        give_up_s = time.monotonic() + deadline_s
        while (seen := self.say(command)) != wanted:
            if time.monotonic() > give_up_s:
                logs = self.say(f"squeue -t all; cd {CLUSTER_DIR}; cat calls; tail -n 30 ctld.out.log flurm.out.log")
                raise AssertionError(f"`{command}` prints {seen!r}, not {wanted!r}\n{logs}")
            time.sleep(0.2)

    def submit(self, directive: str, options: str = "", command: str = "true") -> str:
        """The id of a new job of alice."""
        script = f"#!/bin/sh\\n#BB_LUA {directive}\\n{command}\\n"
        return self.say(f"printf '{script}' | sbatch --parsable -w n1 {options}", "alice")

    def looks(self, job: str) -> str:
        """The command that prints a job's state, that of its buffer, and its reason."""
        return f"squeue -h -t all -j {job} -O state:20,burstbufferstate:20,reason:200 | xargs"

    def calls(self, job: str) -> str:
        """The functions that were called for a job."""
        return self.say(f"sed -n 's/^{job} //p' {CLUSTER_DIR}/calls | paste -s -d ,")

    def await_call(self, job: str, function: str) -> None:
        """Wait until a function has begun."""
        self.until(f"grep -c -m 1 '^{job} {function}' {CLUSTER_DIR}/calls", "1")

    def go(self, job: str) -> None:
        """Let the function end that waits."""
        self.sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
