"""The process that runs a `flurm.testing` cluster and removes it, however the tests end.

Its argument is the cluster's options as JSON. It prints one JSON line, with `config` once all nodes are idle or with
`error` on failure. It then reads requests to fail or restore nodes from its standard input, one JSON line each. On an
empty line or EOF, it cancels the jobs, stops the daemons and removes the directory.
"""

import contextlib
import json
import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from flurm.api import Cluster, Error
from flurm.config import ConfigError, load
from flurm.config.discovery import CLIENT_CONF, CONTROL_SOCKET
from flurm.portable.sockets import MAX_SOCKET_PATH_BYTES
from flurm.testing.node_power import NodePower
from flurm.util import bounded_toml

__all__ = ["cancel_all_and_wait"]

START_TIMEOUT_S, STOP_TIMEOUT_S = 120.0, 30.0
MAX_START_ATTEMPTS = 5
"""Another process may take a free port before the daemon binds it."""
_PORTS = range(10_000, 20_000)
"""Below the kernel's ephemeral port range."""
_SHORT_TEMP_DIR = Path("/tmp")  # noqa: S108  # a private directory is created there
_TOML = """\
[flurm]
slurmctld_host = "127.0.0.1"
slurmctld_port = {ports[0]}
raft_port = {ports[1]}
state_dir = "state"
log_dir = "log"
spool_dir = "spool"
munge_key = "munge.key"
embedded_node = false
"""
_DEFAULT_SETTINGS = {"cluster_name": "test", "http_port": 0, "kill_wait": 2}
_NODE_TOML = """
[[flurm.nodes]]
name = "n{number}"
address = "127.0.0.1"
port = {port}
cpus = {cpus}
memory = {mem}
"""


class _PortInUseError(Error):
    """A daemon could not start because its port was taken."""


def main() -> None:
    """Start a test cluster, report it on stdout, and remove it on an empty line or EOF on stdin."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = json.loads(sys.argv[1])
    for tries_left in reversed(range(MAX_START_ATTEMPTS)):
        with contextlib.ExitStack() as cleanup:
            try:
                directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="flurm-", dir=_temp_root())))
                config, power = _start_cluster(directory, cleanup, options)
            except (Error, ConfigError, OSError) as error:
                if isinstance(error, _PortInUseError) and tries_left:
                    continue
                print(json.dumps({"error": str(error)}), flush=True)
                return
            print(json.dumps({"config": str(config)}), flush=True)
            _serve_requests(power)
            return


def _serve_requests(power: NodePower) -> None:
    """Execute the calls of a `LauncherClient` until an empty line or EOF."""
    while line := sys.stdin.readline().strip():
        (request_id, method, args), failure = json.loads(line), None
        try:
            getattr(power, method)(*args)
        except (Error, OSError) as error:
            failure = str(error)
        print(json.dumps([request_id, failure]), flush=True)


def cancel_all_and_wait(cluster: Cluster) -> bool:
    """Cancel all jobs, and return whether they ended within STOP_TIMEOUT_S."""
    return _wait_until(lambda: _cancel_all(cluster), STOP_TIMEOUT_S)


def _temp_root() -> Path:
    """Return the temporary directory, or /tmp if socket paths under the default one would be too long."""
    default = Path(tempfile.gettempdir()).resolve()
    fits = len(os.fsencode(default / "flurm-12345678" / "state" / CONTROL_SOCKET)) <= MAX_SOCKET_PATH_BYTES
    return default if fits or not os.access(_SHORT_TEMP_DIR, os.W_OK) else _SHORT_TEMP_DIR.resolve()


def _start_cluster(directory: Path, cleanup: contextlib.ExitStack, options: dict[str, Any]) -> tuple[Path, NodePower]:
    """Start a test cluster's daemons, wait until all nodes are idle, and return its flurm.toml and node controls.

    Their shutdown is registered in `cleanup`.
    """
    config = _write_config(directory, **options)
    commands = {"controller": ["flurm.cli.main", "foreground"]}
    for node in load(config).nodes:
        args = [
            "--foreground",
            "--bind=127.0.0.1",
            f"--node-name={node.name}",
            f"--spool-dir={directory}/spool/{node.name}",
        ]
        resource_args = [f"--cpus={node.cpus}", f"--memory={node.real_memory_mib}"]
        commands[node.name] = ["flurm.cli.flurmd", *args, *resource_args]
    daemon_cleanup = cleanup.enter_context(contextlib.ExitStack())  # Restored nodes also stop after the jobs do.

    def start(name: str) -> subprocess.Popen[bytes]:
        return _start_daemon(daemon_cleanup, directory / f"{name}.log", *commands[name])

    daemons = {name: start(name) for name in commands}
    cluster = Cluster(config)
    if not _wait_until(lambda: _is_ready(cluster, directory, daemons), START_TIMEOUT_S):
        raise Error(f"the nodes did not become idle within {START_TIMEOUT_S:g} s: {_read_log_tail(directory, 'n1')}")
    cleanup.callback(_clean_up_jobs, cluster, directory, daemons, commands)
    return config, NodePower(cluster, daemons, start)


def _is_ready(cluster: Cluster, directory: Path, daemons: dict[str, subprocess.Popen[bytes]]) -> bool:
    """Return whether the cluster is ready for jobs. Raises Error if a daemon exited or a node drained."""
    for name, daemon in daemons.items():
        if daemon.poll() is not None:
            log_tail = _read_log_tail(directory, name)
            raise (_PortInUseError if "in use" in log_tail else Error)(f"{name} exited: {log_tail}")
    try:
        not_ready = [node for node in cluster.nodes() if node.state != "IDLE" or node.flags]
    except Error:
        return False
    for node in not_ready:
        if "DRAIN" in node.flags:
            raise Error(f"{node.name} is {node.state}: {node.reason}")
    return not not_ready and (directory / "state" / CLIENT_CONF).exists()


def _read_log_tail(directory: Path, daemon: str) -> str:
    """Return the last ten lines of a test cluster daemon's log, `<daemon>.log` in `directory`."""
    return "\n".join((directory / f"{daemon}.log").read_text(errors="replace").splitlines()[-10:])


def _write_config(directory: Path, nodes: int, cpus: int, mem: int | str, gpus: int, toml: str) -> Path:
    """Write the test cluster's MUNGE key and flurm.toml, and return the path of the latter."""
    if nodes < 1:
        raise Error(f"nodes={nodes}: expected 1 or more")
    key, config, ports = directory / "munge.key", directory / "flurm.toml", _free_ports(2 + nodes)
    key.touch(0o600)
    key.write_bytes(secrets.token_bytes(128))
    text = _TOML.format(ports=ports)
    user_keys = _validate_extra_toml(toml, fixed=bounded_toml.loads(text)["flurm"])
    text += "".join(
        f"{name} = {json.dumps(value)}\n" for name, value in _DEFAULT_SETTINGS.items() if name not in user_keys
    )
    text += f"{toml}\n"
    for number, port in enumerate(ports[2:], start=1):
        text += _NODE_TOML.format(number=number, port=port, cpus=json.dumps(cpus), mem=json.dumps(mem))
        text += f'gres = "gpu:{gpus}"\n' if gpus else ""
    config.write_text(text)
    return config


def _validate_extra_toml(toml: str, fixed: Collection[str]) -> Collection[str]:
    """Validate a test's additional `[flurm]` settings and return their keys.

    Raises Error for invalid TOML, a key in `fixed`, or a node without an address and port.
    """
    try:
        table: dict[str, Any] = bounded_toml.loads(f"[flurm]\n{toml}")["flurm"]
    except bounded_toml.TomlError as error:
        reason = re.sub(r"(?<=at line )\d+", lambda line: str(int(line[0]) - 1), str(error))
        raise Error(f"toml: expected valid TOML lines for the [flurm] table: {reason}") from None
    if conflicts := [name for name in fixed if name in table]:
        raise Error(f"toml: a test cluster sets its own {', '.join(conflicts)}; remove this from the toml argument")
    nodes = table.get("nodes")
    for node in nodes if isinstance(nodes, list) else ():
        if isinstance(node, dict) and not ("port" in node and node.keys() & {"address", "hostname"}):
            raise Error(
                'toml: an additional node needs address = "127.0.0.1" and a free port; '
                "to change the generated nodes (n1, n2, ...), use `scontrol update`"
            )
    return table


def _free_ports(count: int) -> list[int]:
    """Return `count` distinct random TCP ports that are free on loopback now, without reserving them."""
    ports: set[int] = set()
    while len(ports) < count:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port := secrets.choice(_PORTS))):
            ports.add(port)
    return list(ports)


def _start_daemon(cleanup: contextlib.ExitStack, log: Path, module: str, *args: str) -> subprocess.Popen[bytes]:
    """Start a Python module as a subprocess that writes to `log`, and register its shutdown."""
    argv = [sys.executable, "-P", "-m", module, *args, "--config", str(log.with_name("flurm.toml"))]
    with log.open("ab") as file:
        daemon = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=log.parent)
    cleanup.callback(_stop_daemon, daemon)
    return daemon


def _clean_up_jobs(
    cluster: Cluster, directory: Path, daemons: dict[str, subprocess.Popen[bytes]], commands: dict[str, list[str]]
) -> None:
    """Cancel all jobs before shutdown, restarting daemons that a test stopped, as jobs outlive them.

    The restart fails harmlessly if the test has already restarted the daemon itself.
    """

    def try_cancel_all() -> bool:
        """Restart exited daemons and cancel all jobs. Return whether the queue was already empty."""
        for name in [name for name, daemon in original_daemons.items() if daemon.poll() is not None]:
            del original_daemons[name]
            _start_daemon(cleanup, directory / f"{name}.log", *commands[name])
        with contextlib.suppress(Error):
            return _cancel_all(cluster)
        return False

    original_daemons = dict(daemons)
    with contextlib.ExitStack() as cleanup, contextlib.suppress(OSError):
        _wait_until(try_cancel_all, STOP_TIMEOUT_S)
        if "controller" not in original_daemons:
            _start_daemon(cleanup, directory / "stop.log", "flurm.cli.main", "stop").wait()


def _cancel_all(cluster: Cluster) -> bool:
    """Cancel all unfinished jobs. Return True if there were none."""
    remaining = cluster.jobs()
    cluster.cancel({job.id for job in remaining if job.ended is None})
    return not remaining


def _stop_daemon(daemon: subprocess.Popen[bytes]) -> None:
    """Terminate a daemon, and kill it if it does not exit within STOP_TIMEOUT_S."""
    daemon.terminate()
    try:
        daemon.wait(STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        daemon.kill()
        daemon.wait()


def _wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Poll until `condition` is true. Return False on timeout."""
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(0.05)
    return True


if __name__ == "__main__":
    main()
