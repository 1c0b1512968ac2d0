"""The process that keeps a cluster of `flurm.testing`, so that it is cleared away however the tests end.

It is given the cluster's shape as JSON, and prints a line of JSON: `config` when all nodes are idle, else `error`. At
the first byte on its input, or at the end of that, it cancels the jobs, ends the daemons and removes the directory.
"""

from __future__ import annotations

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
import tomllib
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from flurm.api import Cluster, Error
from flurm.config import ConfigError, load
from flurm.config.nearby import CLIENT_CONF, CONTROL_SOCKET
from flurm.portable.sockets import LONGEST_PATH

__all__ = ["emptied"]

START_S, END_S = 120.0, 30.0
TRIES = 5
"""A port that was free may be taken before a daemon has it."""
_PORTS = range(10_000, 20_000)
"""Below those that the kernel gives to connections."""
_SHORT = Path("/tmp")  # noqa: S108 a directory of its own is made there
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
_UNLESS_SAID = {"cluster_name": "test", "http_port": 0, "kill_wait": 2}
_NODE = """
[[flurm.nodes]]
name = "n{number}"
address = "127.0.0.1"
port = {port}
cpus = {cpus}
memory = {mem}
"""


class _PortTaken(Error):
    pass


def main() -> None:
    """Keep one cluster."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    shape = json.loads(sys.argv[1])
    for tries_left in reversed(range(TRIES)):
        with contextlib.ExitStack() as ending:
            try:
                home = Path(ending.enter_context(tempfile.TemporaryDirectory(prefix="flurm-", dir=_place())))
                config = _start(home, ending, shape)
            except (Error, ConfigError, OSError) as error:
                if isinstance(error, _PortTaken) and tries_left:
                    continue
                print(json.dumps({"error": str(error)}), flush=True)
                return
            print(json.dumps({"config": str(config)}), flush=True)
            os.read(0, 1)
            return


def emptied(cluster: Cluster) -> bool:
    """Cancel all jobs; whether they have ended in time."""
    return _until(lambda: _cancel_all(cluster), END_S)


def _place() -> Path:
    """The directory for temporary files, unless sockets below it would have too long a path."""
    usual = Path(tempfile.gettempdir()).resolve()
    fits = len(os.fsencode(usual / "flurm-12345678" / "state" / CONTROL_SOCKET)) <= LONGEST_PATH
    return usual if fits or not os.access(_SHORT, os.W_OK) else _SHORT.resolve()


def _start(home: Path, ending: contextlib.ExitStack, shape: dict[str, Any]) -> Path:
    config = _configured(home, **shape)
    commands = {"controller": ["flurm.cli.main", "foreground"]}
    for node in load(config).nodes:
        words = [
            "--foreground",
            "--bind=127.0.0.1",
            f"--node-name={node.name}",
            f"--spool-dir={home}/spool/{node.name}",
        ]
        claims = [f"--cpus={node.cpus}", f"--memory={node.real_memory_mib}"]
        commands[node.name] = ["flurm.cli.flurmd", *words, *claims]
    daemons = {name: _daemon(ending, home / f"{name}.log", *words) for name, words in commands.items()}
    cluster = Cluster(config)
    if not _until(lambda: _is_up(cluster, home, daemons), START_S):
        raise Error(f"the nodes did not become idle within {START_S:g} s: {_last_words(home, 'n1')}")
    ending.callback(_clear, cluster, home, daemons, commands)
    return config


def _is_up(cluster: Cluster, home: Path, daemons: dict[str, subprocess.Popen[bytes]]) -> bool:
    """Raises Error where it never will be."""
    for name, daemon in daemons.items():
        if daemon.poll() is not None:
            said = _last_words(home, name)
            raise (_PortTaken if "in use" in said else Error)(f"{name} exited: {said}")
    try:
        unfit = [node for node in cluster.nodes() if node.state != "IDLE" or node.flags]
    except Error:
        return False
    for node in unfit:
        if "DRAIN" in node.flags:
            raise Error(f"{node.name} is {node.state}: {node.reason}")
    return not unfit and (home / "state" / CLIENT_CONF).exists()


def _last_words(home: Path, daemon: str) -> str:
    return "\n".join((home / f"{daemon}.log").read_text(errors="replace").splitlines()[-10:])


def _configured(home: Path, nodes: int, cpus: int, mem: int | str, gpus: int, toml: str) -> Path:
    if nodes < 1:
        raise Error(f"nodes={nodes}: expected 1 or more")
    key, config, ports = home / "munge.key", home / "flurm.toml", _free_ports(2 + nodes)
    key.touch(0o600)
    key.write_bytes(secrets.token_bytes(128))
    text = _TOML.format(ports=ports)
    said = _keys_of(toml, fixed=tomllib.loads(text)["flurm"])
    text += "".join(f"{name} = {json.dumps(value)}\n" for name, value in _UNLESS_SAID.items() if name not in said)
    text += f"{toml}\n"
    for number, port in enumerate(ports[2:], start=1):
        text += _NODE.format(number=number, port=port, cpus=json.dumps(cpus), mem=json.dumps(mem))
        text += f'gres = "gpu:{gpus}"\n' if gpus else ""
    config.write_text(text)
    return config


def _keys_of(toml: str, fixed: Collection[str]) -> Collection[str]:
    """Those that a test has below `[flurm]`. Raises Error for what a cluster of its own cannot have."""
    try:
        said: dict[str, Any] = tomllib.loads(f"[flurm]\n{toml}")["flurm"]
    except tomllib.TOMLDecodeError as error:
        why = re.sub(r"(?<=at line )\d+", lambda line: str(int(line[0]) - 1), str(error))
        raise Error(f"toml: expected valid TOML lines for the [flurm] table: {why}") from None
    if taken := [name for name in fixed if name in said]:
        raise Error(f"toml: a test cluster sets its own {', '.join(taken)}; remove this from the toml argument")
    nodes = said.get("nodes")
    for node in nodes if isinstance(nodes, list) else ():
        if isinstance(node, dict) and not ("port" in node and node.keys() & {"address", "hostname"}):
            raise Error(
                'toml: an additional node needs address = "127.0.0.1" and a free port; '
                "to change the generated nodes (n1, n2, ...), use `scontrol update`"
            )
    return said


def _free_ports(count: int) -> list[int]:
    ports: set[int] = set()
    while len(ports) < count:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port := secrets.choice(_PORTS))):
            ports.add(port)
    return list(ports)


def _daemon(ending: contextlib.ExitStack, log: Path, module: str, *words: str) -> subprocess.Popen[bytes]:
    argv = [sys.executable, "-P", "-m", module, *words, "--config", str(log.with_name("flurm.toml"))]
    with log.open("wb") as file:
        daemon = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=log.parent)
    ending.callback(_end, daemon)
    return daemon


def _clear(
    cluster: Cluster, home: Path, daemons: dict[str, subprocess.Popen[bytes]], commands: dict[str, list[str]]
) -> None:
    """Jobs outlive daemons: those that a test has ended are started again, in vain where it has done so itself."""

    def is_empty() -> bool:
        for name in [name for name, daemon in first.items() if daemon.poll() is not None]:
            del first[name]
            _daemon(ending, home / f"{name}.log", *commands[name])
        with contextlib.suppress(Error):
            return _cancel_all(cluster)
        return False

    first = dict(daemons)
    with contextlib.ExitStack() as ending, contextlib.suppress(OSError):
        _until(is_empty, END_S)
        if "controller" not in first:
            _daemon(ending, home / "stop.log", "flurm.cli.main", "stop").wait()


def _cancel_all(cluster: Cluster) -> bool:
    """Whether there was none."""
    left = cluster.jobs()
    cluster.cancel({job.id for job in left if job.ended is None})
    return not left


def _end(daemon: subprocess.Popen[bytes]) -> None:
    daemon.terminate()
    try:
        daemon.wait(END_S)
    except subprocess.TimeoutExpired:
        daemon.kill()
        daemon.wait()


def _until(holds: Callable[[], bool], patience_s: float) -> bool:
    give_up_s = time.monotonic() + patience_s
    while not holds():
        if time.monotonic() > give_up_s:
            return False
        time.sleep(0.05)
    return True


if __name__ == "__main__":
    main()
