"""A sandboxed FLURM or slurmctld controller with one node and the test burst_buffer.lua."""

import time
from pathlib import Path

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf

SCRIPT = Path(__file__).with_name("burst_buffer.lua").read_text()
_CONF = ("BurstBufferType=burst_buffer/lua", "SlurmdTimeout=300", f"MailProg={CLUSTER_DIR}/mail")


class BurstBufferCluster:
    """A context manager for a burst buffer cluster, which is ready when the constructor returns.

    The node runs the release's slurmd under either controller.
    """

    def __init__(self, release: str, buffer_conf: str, *, flurm: bool) -> None:
        self.is_new = release != "22.05"
        self.sandbox = sandbox = Sandbox(chroots.BY_RELEASE[release].ensure() if self.is_new else None)
        try:
            text = slurm_conf(extra_lines=_CONF)
            sandbox.write("/etc/slurm/slurm.conf", text)
            sandbox.write("/etc/slurm/burst_buffer.conf", buffer_conf)
            sandbox.write("/etc/slurm/burst_buffer.lua", SCRIPT if self.is_new else SCRIPT.partition("-- since")[0])
            sandbox.write(f"{CLUSTER_DIR}/mail", f'#!/bin/sh\necho "$2" >> {CLUSTER_DIR}/mails\n', mode=0o755)
            if flurm:
                start_flurm(sandbox, text, nodes=())
            else:
                sandbox.run(f"mkdir {CLUSTER_DIR}/state")
                sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.is_new)
            self.wait_for_output("scontrol ping | grep -o UP", "UP")
            start_real_slurmd(sandbox, "n1", text, self.is_new)
            self.wait_for_output("sinfo -h -p debug -n n1 -o %T", "idle")
            self.wait_for_output("scontrol show burst | grep -c PoolName", "2")
        except BaseException:
            sandbox.close()
            raise

    def __enter__(self) -> BurstBufferCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def get_output(self, command: str, user: str = "root") -> str:
        """Run a command with the release's clients and return its stdout and stderr."""
        result = self.sandbox.run(command, user=user, foreign=self.is_new, timeout_s=120)
        return (result.stdout + result.stderr).strip()

    def get_flurm_output(self, command: str) -> str:
        """Run a `flurm` subcommand and return its stdout and stderr."""
        install_key = f"mount -t tmpfs tmpfs /etc/munge; cp {MUNGE_KEY} /etc/munge/"
        result = self.sandbox.run(
            f"{install_key}; {PROGRAMS}/flurm {command}", env={"SLURM_CONF": "/etc/slurm/slurm.conf"}
        )
        return (result.stdout + result.stderr).strip()

    def wait_for_output(self, command: str, expected: str, timeout_s: float = 120) -> None:
        """Repeat a command until it prints `expected`. On timeout, fail with the controller's log."""
        deadline_s = time.monotonic() + timeout_s
        while (output := self.get_output(command)) != expected:
            if time.monotonic() > deadline_s:
                logs = self.get_output(
                    f"squeue -t all; cd {CLUSTER_DIR}; cat calls; tail -n 30 ctld.out.log flurm.out.log"
                )
                raise AssertionError(f"`{command}` prints {output!r}, not {expected!r}\n{logs}")
            time.sleep(0.2)

    def submit(self, directive: str, options: str = "", command: str = "true") -> str:
        """Submit a job with a #BB_LUA directive as alice and return sbatch's output, normally the job ID."""
        script = f"#!/bin/sh\\n#BB_LUA {directive}\\n{command}\\n"
        return self.get_output(f"printf '{script}' | sbatch --parsable -w n1 {options}", "alice")

    def status_command(self, job: str) -> str:
        """Return the shell command that prints a job's state, burst buffer state and reason."""
        return f"squeue -h -t all -j {job} -O state:20,burstbufferstate:20,reason:200 | xargs"

    def calls(self, job: str) -> str:
        """Return the Lua functions called for a job, separated by commas."""
        return self.get_output(f"sed -n 's/^{job} //p' {CLUSTER_DIR}/calls | paste -s -d ,")

    def wait_for_call(self, job: str, function: str) -> None:
        """Wait until a Lua function has started for the job."""
        self.wait_for_output(f"grep -c -m 1 '^{job} {function}' {CLUSTER_DIR}/calls", "1")

    def unblock(self, job: str) -> None:
        """Let the job's blocked Lua function return."""
        self.sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
