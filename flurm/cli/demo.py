"""`make demo` and `make run`: start a single-host demo cluster and run a job on it.

`.demo/` holds the state, logs, key and configuration, including a slurm.conf for Slurm's clients. The demo picks free
ports so that it does not conflict with other services. If Slurm's `sbatch` and `squeue` are installed, it runs a second
job through them.
"""

import argparse
import contextlib
import os
import random
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from flurm.util.os_errors import format_os_error

DIRECTORY = Path(".demo")
JOB_TIMEOUT_S = 30.0
PORTS = range(10_000, 20_000)
"""Below the ephemeral range, so that no outgoing connection takes a port before its daemon listens on it."""


def main(argv: list[str] | None = None) -> int:
    """Run the demo and return 0 if the job printed the expected output."""
    parser = argparse.ArgumentParser(prog="demo", description="Start a demo cluster and run a job on it.")
    parser.add_argument("--stay", action="store_true", help="keep the cluster running until Ctrl-C")
    keep_running = parser.parse_args(argv).stay
    try:
        return _run_demo(keep_running)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # The reader closed the pipe.
        return 1
    except KeyboardInterrupt:
        return 130


def _run_demo(keep_running: bool) -> int:
    """Start the cluster, run the demo jobs, stop the cluster and return the exit status."""
    config = _create_demo_directory()
    print("$ flurm start", flush=True)
    started = _run_flurm(config, "start", quiet=True)
    try:
        print(started.stdout.partition("next:\n")[0], end="", flush=True)  # Omit the suggested next steps.
        slurm_conf = DIRECTORY.resolve() / "slurm.conf"
        slurm_conf.write_text(_run_flurm(config, "client-config", quiet=True).stdout)
        succeeded = _run_demo_job(config)
        _run_with_slurm_clients(slurm_conf)
        if keep_running and succeeded:
            _wait_for_interrupt(config, slurm_conf)
    finally:
        stopped = _run_flurm(config, "stop", quiet=True)  # Stop before printing: stdout may be closed.
        print(f"$ flurm stop\n{stopped.stdout}", end="", flush=True)
    if succeeded and not keep_running:
        print("\n`make run` starts the same cluster and keeps it running, so that you can open its web UI.")
        print("`make demo-failover` demonstrates a controller failover. README.md says how to install FLURM.")
    return 0 if succeeded else 1


def _create_demo_directory() -> Path:
    """Recreate the demo directory and return the path of its new flurm.toml."""
    try:
        if DIRECTORY.exists():
            shutil.rmtree(DIRECTORY)
        DIRECTORY.mkdir(mode=0o755)
    except OSError as error:
        path, advice = DIRECTORY.absolute(), "remove it, or use a checkout that you can write to"
        raise SystemExit(f"cannot recreate the demo directory {path} ({format_os_error(error)}); {advice}") from error
    directory = DIRECTORY.resolve()
    ports = free_ports(4)
    config = directory / "flurm.toml"
    config.write_text(
        "[flurm]\n"
        'cluster_name = "demo"\n'
        'slurmctld_host = "127.0.0.1"\n'
        f"slurmctld_port = {ports[0]}\n"
        f"slurmd_port = {ports[1]}\n"
        f"http_port = {ports[2]}\n"
        f"raft_port = {ports[3]}\n"
        f'state_dir = "{directory}/state"\n'
        f'log_dir = "{directory}/log"\n'
        f'spool_dir = "{directory}/spool"\n'
    )
    return config


def free_ports(count: int) -> list[int]:
    """Return distinct loopback ports that are free now."""
    ports: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.append(port)
        if len(ports) == count:
            return ports
    raise SystemExit(f"the demo needs {count} free ports on 127.0.0.1 between {PORTS[0]} and {PORTS[-1]}")


def _run_flurm(config: Path, command: str, *arguments: str, quiet: bool = False) -> subprocess.CompletedProcess[str]:
    """Run a `flurm` command, echoing it and its output unless `quiet`. Exit if it fails."""
    command_line = shlex.join(["flurm", command, *arguments])
    if not quiet:
        print(f"$ {command_line}", flush=True)
    result = subprocess.run(
        [sys.executable, "-P", "-m", "flurm.cli.main", command, *arguments],
        env={**os.environ, "FLURM_CONF": str(config)},
        cwd=DIRECTORY,
        capture_output=True,
        text=True,
        check=False,
    )
    if not quiet or result.returncode:
        sys.stdout.write(result.stdout)
        sys.stderr.write(result.stderr)
        sys.stdout.flush()
    if result.returncode:
        raise SystemExit(f"`{command_line}` failed with exit status {result.returncode}; see {DIRECTORY}/log")
    return result


def _run_demo_job(config: Path) -> bool:
    """Run a job through FLURM's clients and return whether its output is correct."""
    _run_flurm(config, "sinfo")
    submitted = _run_flurm(config, "sbatch", "--parsable", "--wrap", "echo Hello FLURM")
    job_id = submitted.stdout.strip()
    _run_flurm(config, "squeue")
    _await_completion(lambda: _run_flurm(config, "squeue", *_SQUEUE_STATE_ARGS, job_id, quiet=True).stdout)
    output = _print_job_output(job_id)
    _run_flurm(config, "squeue", "-t", "all")
    if output != "Hello FLURM\n":
        print(f"the demo job did not print 'Hello FLURM'; see {DIRECTORY}/log", file=sys.stderr)
        return False
    return True


_SQUEUE_STATE_ARGS = ("-h", "-t", "all", "-o", "%T", "-j")


def _run_with_slurm_clients(slurm_conf: Path) -> None:
    """Run a job through Slurm's clients, if installed, with credentials from FLURM's MUNGE socket.

    Their failure does not fail the demo, because they need more from the host than FLURM does, such as a network.
    """
    if not (shutil.which("sbatch") and shutil.which("squeue")):
        return
    print(f"\nSlurm's commands work with this cluster too:\n$ export SLURM_CONF={slurm_conf}")

    def run_client(*args: str, quiet: bool = False) -> str:
        """Run a Slurm client command and return its output, or an empty string on timeout."""
        if not quiet:
            print(f"$ {shlex.join(args)}", flush=True)
        environment = {**os.environ, "SLURM_CONF": str(slurm_conf)}
        try:
            result = subprocess.run(
                args,
                env=environment,
                cwd=DIRECTORY,
                capture_output=True,
                text=True,
                timeout=JOB_TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            print(f"{args[0]} did not finish within {JOB_TIMEOUT_S:g} s", flush=True)
            return ""
        if not quiet or result.returncode:
            print(result.stdout, result.stderr, sep="", end="", flush=True)
        return result.stdout

    job_id = run_client("sbatch", "--parsable", "--wrap", "echo Hello Slurm").strip()
    if job_id:
        run_client("squeue")
        _await_completion(lambda: run_client("squeue", *_SQUEUE_STATE_ARGS, job_id, quiet=True))
        _print_job_output(job_id)


def _await_completion(get_state: Callable[[], str]) -> None:
    """Wait until the job has completed, at most JOB_TIMEOUT_S."""
    deadline_s = time.monotonic() + JOB_TIMEOUT_S
    while time.monotonic() < deadline_s and get_state().strip() != "COMPLETED":
        time.sleep(0.05)


def _print_job_output(job_id: str) -> str:
    """Print and return the contents of the job's output file."""
    output = DIRECTORY / f"slurm-{job_id}.out"
    print(f"$ cat {output.name}")
    text = output.read_text() if output.exists() else ""
    print(text, end="", flush=True)
    return text


def _wait_for_interrupt(config: Path, slurm_conf: Path) -> None:
    """Print how to use the demo cluster, then block until SIGINT or SIGTERM."""
    print(f"\nThe demo cluster is running. To use it from another terminal:\n  export FLURM_CONF={config}")
    print(f"  {Path(sys.executable).with_name('flurm')} tree")
    print(f"or, with Slurm's commands:\n  export SLURM_CONF={slurm_conf}\n  sbatch --wrap hostname; squeue")
    print("Press Ctrl-C to stop the cluster.", flush=True)
    stop_signals = {signal.SIGINT, signal.SIGTERM}
    signal.pthread_sigmask(signal.SIG_BLOCK, stop_signals)
    signal.sigwait(stop_signals)


if __name__ == "__main__":
    sys.exit(main())
