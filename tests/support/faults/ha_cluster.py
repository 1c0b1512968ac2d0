"""A sandboxed cluster of three controllers and two node daemons, with libslurm clients.

The controllers c1, c2 and c3 listen on port 6817 of 127.0.0.1-3. The clients use Debian's libslurm and authenticate
through munged.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

from tests.support.faults.daemons import ControlConnection
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.support.waiting import poll

BIN_DIR = Path(sys.executable).parent
SUBMITTER_SOURCE = Path(__file__).with_name("submitter.c")
INCLUDE_DIR = Path(__file__).parents[3] / "bench"
NODES = {"n1": 17001, "n2": 17002}
TIMEOUT_S = 60.0
RELAXED_TIMINGS = {"raft_election_timeout": [500, 1000], "raft_heartbeat_interval": 100}
"""Raft timings for busy hosts, so that the leader changes only when a test causes it."""

_COMMON = """\
[flurm]
cluster_name = "three"
controller_name = "{name}"
slurmctld_host = "{address}"
http_host = "{address}"
munge_key = "{key}"
state_dir = "{directory}/{name}/state"
log_dir = "{directory}/{name}/log"
raft_snapshot_interval = {snapshot_interval}
embedded_node = false
controllers = [
{controllers}]
{settings}"""
_NODE = """
[[flurm.nodes]]
name = "{name}"
address = "{address}"
port = {port}
cpus = {cpus}
memory = 1000
"""
_SLURMD = """
[flurm.slurmd]
node_name = "{name}"
spool_dir = "{directory}/spool.{name}"
controllers = [{controllers}]
"""
_SLURM_CONF = """\
ClusterName=three
{hosts}SlurmctldPort=6817
SlurmUser=root
AuthType=auth/munge
SlurmctldTimeout=30
NodeName=n1 NodeAddr={node} Port=17001 CPUs=2 RealMemory=1000
NodeName=n2 NodeAddr={node} Port=17002 CPUs=2 RealMemory=1000
PartitionName=all Nodes=ALL Default=YES
"""


class Submission(NamedTuple):
    """The outcome of one job submission.

    Times come from the monotonic clock. `job_id` is 0 on failure; `error` is Slurm's error number, or 0 on success.
    """

    started_ms: float
    ended_ms: float
    job_id: int
    error: int


def ha_skip_reason() -> str | None:
    """Return why an `HaCluster` cannot run on this host, or None if it can."""
    if os.geteuid() != 0:
        return "namespaces need root"
    for program in ("cc", "munged", "squeue", "unshare", "nsenter", "ip"):
        if shutil.which(program, path="/usr/sbin:/usr/bin:/sbin:/bin") is None:
            return f"{program} is not installed"
    return None if Path("/usr/include/slurm/slurm.h").exists() else "libslurm-dev is not installed"


class HaCluster:
    """A running multi-controller cluster, usable as a context manager.

    `members` are the controllers in the initial configuration.
    """

    addresses: ClassVar[dict[str, str]] = {f"c{number}": f"127.0.0.{number}" for number in range(1, 6)}
    node_address = "127.0.0.1"
    node_cpus = 2

    def __init__(self, members: tuple[str, ...] = ("c1", "c2", "c3"), snapshot_interval: int = 10_000, **settings: Any):
        settings = RELAXED_TIMINGS | settings
        self.members = members
        self.sandbox = Sandbox()
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self._clients: list[tuple[subprocess.Popen[bytes], str]] = []
        self._snapshot_interval = snapshot_interval
        self._settings = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
        try:
            self._prepare()
            for name in members:
                self.start(name)
            for name in NODES:
                self.start_node(name)
            self.wait_for_leader()
            self.wait_for_nodes()
        except BaseException:
            self.close()
            raise

    def wait_for_nodes(self) -> None:
        """Wait until both nodes are idle."""
        self.wait_until("both nodes are idle", lambda: self.command("sinfo -h -o %D/%T") == "2/idle")

    def _prepare(self) -> None:
        hosts = "".join(f"SlurmctldHost={name}({self.addresses[name]})\n" for name in self.members)
        self.sandbox.write("/etc/slurm/slurm.conf", _SLURM_CONF.format(hosts=hosts, node=self.node_address))
        self.flurm(f"cert bootstrap {CLUSTER_DIR}/tls --cluster three {' '.join(self.addresses)}")
        for name in self.addresses:
            self.sandbox.write(f"{CLUSTER_DIR}/{name}.toml", self._render_config(name))
        for name in NODES:
            addresses = ", ".join(f'"{self.addresses[member]}:6817"' for member in self.members)
            slurmd = _SLURMD.format(name=name, directory=CLUSTER_DIR, controllers=addresses)
            self.sandbox.write(f"{CLUSTER_DIR}/{name}.toml", self._render_config(next(iter(self.members))) + slurmd)
        build = self.sandbox.run(f"cc -O1 -I {INCLUDE_DIR} -o {CLUSTER_DIR}/submitter {SUBMITTER_SOURCE} -lslurm")
        assert build.exit == 0, build.stderr

    def _render_config(self, name: str) -> str:
        controllers = "".join(
            f'  {{ name = "{member}", host = "{self.addresses[member]}", port = 6817, raft_port = 6816 }},\n'
            for member in dict.fromkeys((*self.members, name))
        )
        tls = f"{CLUSTER_DIR}/tls/{name}"
        tls_settings = f'raft_ca = "{tls}/ca.pem"\nraft_certificate = "{tls}/cert.pem"\nraft_key = "{tls}/key.pem"\n'
        return _COMMON.format(
            name=name,
            address=self.addresses[name],
            key=MUNGE_KEY,
            directory=CLUSTER_DIR,
            controllers=controllers,
            snapshot_interval=self._snapshot_interval,
            settings=tls_settings + self._settings,
        ) + "".join(
            _NODE.format(name=node, address=self.node_address, port=port, cpus=self.node_cpus)
            for node, port in NODES.items()
        )

    def __enter__(self) -> HaCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop all processes and close the sandbox."""
        self.sandbox.close()

    def start(self, name: str, release_dir: Path | None = None) -> None:
        """Start a controller on its existing state, running the code in `release_dir` if given."""
        args = [str(BIN_DIR / "flurm"), "foreground", "--config", f"{CLUSTER_DIR}/{name}.toml"]
        if release_dir is not None:
            args = ["env", f"PYTHONPATH={release_dir}", *args]
        self.daemons[name] = self.sandbox.spawn([*self.command_prefix(name), *args], f"{CLUSTER_DIR}/{name}.out.log")

    def command_prefix(self, name: str) -> list[str]:
        """Return the command prefix that runs a controller in its network namespace, if it has one."""
        return []

    def start_node(self, name: str) -> None:
        """Start a node daemon."""
        args = [str(BIN_DIR / "flurmd"), "--foreground", "--config", f"{CLUSTER_DIR}/{name}.toml"]
        self.daemons[name] = self.sandbox.spawn(args, f"{CLUSTER_DIR}/{name}.out.log")

    def kill(self, name: str, signum: int = signal.SIGKILL) -> None:
        """Signal a daemon and, except for SIGSTOP and SIGCONT, wait for it to exit."""
        os.kill(self.pid_of(name), signum)
        if signum != signal.SIGSTOP:
            self.daemons[name].send_signal(signal.SIGCONT)  # nsenter stops itself whenever its child is stopped.
        if signum not in (signal.SIGSTOP, signal.SIGCONT):
            self.daemons[name].wait(TIMEOUT_S)

    def pid_of(self, name: str) -> int:
        """Return a daemon's PID as seen from outside the sandbox."""
        wrapper_pid = self.daemons[name].pid
        return int(Path(f"/proc/{wrapper_pid}/task/{wrapper_pid}/children").read_text().split()[0])

    def flurm(self, args: str) -> str:
        """Run a `flurm` command, assert that it succeeds and return its stdout."""
        result = self.sandbox.run(f"{BIN_DIR / 'flurm'} {args}", timeout_s=60)
        assert result.exit == 0, f"flurm {args}: {result.stdout}{result.stderr}\n{self.logs()}"
        return result.stdout

    def command(self, text: str) -> str:
        """Run a shell command in the sandbox and return its stripped stdout, ignoring failures."""
        return self.sandbox.run(text).stdout.strip()

    def config_path(self, name: str) -> str:
        """Return the path of a controller's flurm.toml."""
        return f"{CLUSTER_DIR}/{name}.toml"

    def write_slurm_conf(self, name: str) -> str:
        """Write a slurm.conf that lists only this controller and return its path."""
        path = f"/etc/slurm/{name}.conf"
        hosts = f"SlurmctldHost={name}({self.addresses[name]})\n"
        self.sandbox.write(path, _SLURM_CONF.format(hosts=hosts, node=self.node_address))
        return path

    def status(self, name: str) -> dict[str, Any]:
        """Return the Raft cluster status as a controller sees it, or an empty dict if it does not respond."""
        return self.evaluate(name, "consensus.cluster_status()") or {}

    def evaluate(self, name: str, source: str) -> Any:
        """Return the value of an expression in a controller's console, or None if there is none."""
        connection = ControlConnection(self.sandbox.host_path(f"{CLUSTER_DIR}/{name}/state/flurm.sock"))
        with contextlib.closing(connection), contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            connection.request("POST", "/control/eval", json.dumps({"source": source, "json": True}))
            return json.load(connection.getresponse()).get("value")
        return None

    def is_serving(self, name: str) -> bool:
        """Return whether a controller accepts client connections."""
        return self.sandbox.run(f"bash -c ': < /dev/tcp/{self.addresses[name]}/6817'").exit == 0

    def wait_for_leader(self, among: tuple[str, ...] | None = None, other_than: str = "none") -> str:
        """Wait until the controllers in `among` agree on a leader that is not `other_than`, and return it."""
        names = among or self.members

        def agreed_leader() -> str | None:
            leaders = {self.status(name).get("leader", "none") for name in names}
            return leaders.pop() if len(leaders) == 1 and not leaders & {"none", other_than} else None

        return self.wait_until(f"{', '.join(names)} agree on a leader", agreed_leader)

    def wait_until(self, label: str, condition: Callable[[], Any], timeout_s: float = TIMEOUT_S) -> Any:
        """Poll `condition` until it returns a truthy value, and return that value."""
        if not (result := poll(condition, timeout_s, 0.05)):
            raise AssertionError(f"waited {timeout_s:g} s for: {label}\n{self.logs()}")
        return result

    def start_submitting(self, clients: int, seconds: float, pause_ms: int = 0) -> None:
        """Start clients that submit jobs for `seconds`, with `pause_ms` between submissions."""
        for number in range(clients):
            out = f"{CLUSTER_DIR}/client-{len(self._clients)}.out"
            args = ["bash", "-c", f"exec {CLUSTER_DIR}/submitter client{number} {seconds:g} {pause_ms} > {out}"]
            self._clients.append((self.sandbox.spawn(args, f"{CLUSTER_DIR}/clients.log"), out))

    def stop_submitting(self) -> list[list[Submission]]:
        """Stop the clients and return the submissions of each."""
        submissions = []
        for client, out in self._clients:
            if client.poll() is None:
                wrapper_pid = client.pid
                children = Path(f"/proc/{wrapper_pid}/task/{wrapper_pid}/children").read_text().split()
                if children:
                    os.kill(int(children[0]), signal.SIGTERM)
            client.wait(TIMEOUT_S)
            rows = [line.split() for line in self.sandbox.read(out).splitlines()]
            submissions.append(
                [Submission(float(start), float(end), int(job), int(code)) for start, end, job, code in rows]
            )
        self._clients.clear()
        return submissions

    def run_for(self, seconds: float) -> None:
        """Sleep while the clients keep submitting."""
        time.sleep(seconds)

    def job_ids(self) -> list[int]:
        """Return the IDs of all jobs, as listed by the first controller that responds."""
        result = self.sandbox.run("squeue -h -a -t all -o %A", timeout_s=60)
        assert result.exit == 0, result
        return [int(token) for token in result.stdout.split()]

    def logs(self) -> str:
        """Return the last lines of each daemon's log, without colour codes."""
        script = f'for f in {CLUSTER_DIR}/*.out.log; do echo "== $f"; tail -n 25 "$f"; done'
        return re.sub(r"\x1b\[[0-9;]*m", "", self.sandbox.run(script).stdout)


class PartitionableCluster(HaCluster):
    """An `HaCluster` whose links between controllers can be cut.

    Each controller has its own network namespace on one bridge. Clients and node daemons run in the bridge's namespace.
    Cutting a link gives the sender a wrong MAC address for the receiver, so packets are dropped silently.
    """

    addresses: ClassVar[dict[str, str]] = {f"c{number}": f"10.9.0.{number}" for number in range(1, 6)}
    node_address = "10.9.0.254"

    def _prepare(self) -> None:
        commands = [
            "ip link add bridge0 type bridge",
            "ip addr add 10.9.0.254/24 dev bridge0",
            "ip link set bridge0 up",
            "mkdir -p /run/netns",
        ]
        for name, address in self.addresses.items():
            netns_exec = f"ip netns exec {name}"
            commands += [
                f"ip netns add {name}",
                f"ip link add v-{name} type veth peer name eth0 netns {name}",
                f"ip link set v-{name} master bridge0 up",
                f"{netns_exec} ip link set lo up",
                f"{netns_exec} ip addr add {address}/24 dev eth0",
                f"{netns_exec} ip link set eth0 up",
            ]
        result = self.sandbox.run(" && ".join(commands))
        assert result.exit == 0, result
        super()._prepare()

    def command_prefix(self, name: str) -> list[str]:
        return ["ip", "netns", "exec", name]

    def cut(self, sender: str, receiver: str) -> None:
        """Drop all packets from `sender` to `receiver`, but not in the reverse direction."""
        self._run_ip_neigh(
            sender, f"replace {self.addresses[receiver]} lladdr 02:00:00:00:00:99 nud permanent dev eth0"
        )

    def heal(self, sender: str, receiver: str) -> None:
        """Undo `cut`."""
        self._run_ip_neigh(sender, f"del {self.addresses[receiver]} dev eth0")

    def partition(self, group_a: tuple[str, ...], group_b: tuple[str, ...], heal: bool = False) -> None:
        """Cut all links between two groups in both directions, or restore them if `heal` is set."""
        change = self.heal if heal else self.cut
        for a in group_a:
            for b in group_b:
                change(a, b)
                change(b, a)

    def _run_ip_neigh(self, name: str, args: str) -> None:
        result = self.sandbox.run(f"ip netns exec {name} ip neigh {args}")
        assert result.exit == 0, result
