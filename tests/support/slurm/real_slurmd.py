"""Helpers to run a real slurmd (Debian's 22.05, or 24.11 from a chroot) under any Slurm-compatible controller."""

import subprocess

from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.waiting import poll


def start_real_slurmd(
    sandbox: Sandbox, node: str, slurm_conf_text: str, foreign: bool = False
) -> subprocess.Popen[bytes]:
    """Start slurmd as `node` in a sandbox, with a slurm.conf that names the controller's address and port.

    The text is written to /etc/slurm/slurm.conf, so commands in the node's jobs use it too.
    """
    files = {"slurm.conf": slurm_conf_text, "cgroup.conf": f"CgroupPlugin={'disabled' if foreign else 'cgroup/v1'}\n"}
    for name, text in files.items():
        if sandbox.read(f"/etc/slurm/{name}") != text:  # Another node's daemon may be reading the file.
            sandbox.write(f"/etc/slurm/{name}", text)
    sandbox.run(["mkdir", "-p", f"{CLUSTER_DIR}/spool.{node}"])
    return sandbox.spawn(["slurmd", "-D", "-vvv", "-N", node], f"{CLUSTER_DIR}/real-{node}.out.log", foreign=foreign)


def kill_slurmd(sandbox: Sandbox, node: str) -> None:
    """Send SIGKILL to a node's slurmd and leave its jobs running."""
    result = sandbox.run(f"kill -KILL $(cat {CLUSTER_DIR}/slurmd.{node}.pid)")
    assert result.exit == 0, result


def wait_for_node_state(
    sandbox: Sandbox, node: str, state: str = "idle", timeout_s: float = 30, foreign: bool = False
) -> None:
    """Wait until sinfo shows the node in `state`. On timeout, fail with the daemons' logs."""
    command = f"sinfo -h -n {node} -p debug -o %T"
    current = poll(lambda: sandbox.run(command, foreign=foreign).stdout.strip(), timeout_s, 0.05, state.__eq__)
    assert current == state, f"{node} is {current!r}, not {state!r}\n{_tail_logs(sandbox)}"


def submit(sandbox: Sandbox, options: str, command: str, user: str = "alice") -> str:
    """Submit a command with `sbatch --wrap` and return the job ID."""
    result = sandbox.run(f"sbatch --parsable {options} --wrap '{command}'", user)
    assert result.exit == 0, result
    return result.stdout.strip()


def wait_for_job_state(sandbox: Sandbox, job: str, *states: str, timeout_s: float = 20) -> str:
    """Wait until a job is in one of `states` and return it. On timeout, fail with the daemons' logs."""
    command = f"squeue -h -t all -j {job} -o %T"
    current = poll(lambda: sandbox.run(command).stdout.strip(), timeout_s, 0.05, states.__contains__)
    if current not in states:
        record = sandbox.run(f"scontrol show job {job}").stdout
        raise AssertionError(f"job {job} is {current!r}, not one of {states}\n{record}\n{_tail_logs(sandbox)}")
    return current


def wait_for_file_text(sandbox: Sandbox, path: str, text: str, timeout_s: float = 20) -> str:
    """Wait until a sandbox file contains `text` and return its content. On timeout, fail with the logs."""
    content = poll(lambda: sandbox.read(path), timeout_s, 0.05, lambda content: text in content)
    assert text in content, f"{path} holds {content!r}, not {text!r}\n{_tail_logs(sandbox)}"
    return content


def get_job_field(sandbox: Sandbox, job: str, name: str) -> str:
    """Return one field from `scontrol show job`."""
    record = sandbox.run(f"scontrol -o show job {job}").stdout.split()
    return next(token.removeprefix(f"{name}=") for token in record if token.startswith(f"{name}="))


def _tail_logs(sandbox: Sandbox) -> str:
    """Return the last lines of every daemon's log, excluding pings."""
    command = f'for f in {CLUSTER_DIR}/*.out.log; do echo "== $f"; grep -v PING "$f" | tail -n 30; done'
    return sandbox.run(command).stdout
