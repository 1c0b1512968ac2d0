"""A sandbox with one accounting daemon and several clusters, each running FLURM or real Slurm.

    with MultiClusterSandbox([ClusterSpec("alpha", controllers=3), ClusterSpec("beta", "24.11")]) as sandbox:
        sandbox.federate("both", "alpha", "beta")
        sandbox.check_output("sbatch -M alpha --wrap true", "alice", at="beta", clients="24.11")
        sandbox.kill(sandbox.leader_of("alpha"))

Cluster number k has its slurm.conf in /etc/slurm/NAME, its files in /mnt/cluster/NAME and its controller on port 6807 +
10k. Its nodes NAME1, NAME2, ... have 2 CPUs each and are in the partition `debug`. A single controller is named after
its cluster and listens on 127.0.0.1. Three controllers are named NAME-1 to NAME-3 and listen on 127.0.k.1-3. alice and
bob belong to the account `staff` on every cluster. Slurm 22.05 and 24.11 are too many releases apart to communicate
with each other.
"""

import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import flurm
from tests.support.accounting.sandbox import DBD_CONF, DBD_ENV, REPO, STORAGE_LOCATIONS, AccountingSandbox, Deployment
from tests.support.faults.ha_cluster import RELAXED_TIMINGS
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH, CommandResult, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf

FLURM, OLDER, NEWER = "flurm", "22.05", "24.11"
_FLURM_COMMANDS = "sacct sacctmgr salloc sbatch scancel scontrol sinfo sprio squeue sreport srun sshare"


class ClusterSpec(NamedTuple):
    """The description of one cluster in the sandbox.

    `software` is FLURM or a Slurm release and also applies to the nodes. `conf` holds extra slurm.conf lines.
    """

    name: str
    software: str = FLURM
    controllers: int = 1
    nodes: int = 1
    conf: tuple[str, ...] = ()

    @property
    def controller_names(self) -> list[str]:
        return [f"{self.name}-{n + 1}" for n in range(self.controllers)] if self.controllers > 1 else [self.name]

    @property
    def node_names(self) -> list[str]:
        return [f"{self.name}{n + 1}" for n in range(self.nodes)]


class MultiClusterSandbox(AccountingSandbox):
    """A sandbox of several clusters. After construction, all are registered and their nodes are idle.

    `backend` is "flurmdbd" or the release of a real slurmdbd, which rejects controllers and clients newer than itself.
    `clients` selects the default client commands: a Slurm release, or FLURM for the built-in ones.
    """

    def __init__(self, members: Sequence[ClusterSpec], backend: str = "flurmdbd", clients: str = OLDER) -> None:
        self.members, self.backend, self.clients = {member.name: member for member in members}, backend, clients
        self.deployment = Deployment("flurmdbd") if backend == "flurmdbd" else Deployment("slurmdbd", "mariadb")
        self.foreign = backend == NEWER
        self.release = clients
        self._launch_specs: dict[str, tuple[list[str], str, bool]] = {}
        Sandbox.__init__(self, chroots.TRIXIE.ensure())
        try:
            self._start()
        except BaseException:
            self.close()
            raise

    def try_run(
        self,
        command: str,
        user: str = "root",
        *,
        at: str = "",
        clients: str = "",
        host: bool = False,
        timeout_s: int = 60,
    ) -> CommandResult:
        """Run a command on a login node of the cluster `at` (by default the first) and return its result."""
        clients = OLDER if host else clients or self.clients
        path_prefix = "/mnt/own:" if clients == FLURM else ""
        env = {"PATH": f"{path_prefix}{PROGRAMS}:{PATH}", "PYTHONPATH": str(REPO), "SLURM_CONF": self.conf_of(at)}
        return self.run(command, user, env, foreign=clients == NEWER, timeout_s=timeout_s)

    def conf_of(self, cluster: str = "") -> str:
        """Return the path of a cluster's slurm.conf, by default the first cluster's."""
        return f"/etc/slurm/{cluster or next(iter(self.members))}/slurm.conf"

    def port_of(self, cluster: str) -> int:
        """Return the port of a cluster's controllers."""
        return 6807 + 10 * self._cluster_number(cluster)

    def federate(self, name: str, *clusters: str) -> None:
        """Create a federation of the given clusters."""
        self.check_output(
            f"sacctmgr -i add federation {name} clusters={','.join(clusters)}", clients=self._dbd_client_release
        )

    def start(self, daemon: str) -> None:
        """Start or restart the named controller or node daemon."""
        argv, cluster, foreign = self._launch_specs[daemon]
        with_pid_file = ["sh", "-c", f'echo $$ > {CLUSTER_DIR}/{daemon}.pid; exec "$@"', "sh", *argv]
        self.spawn(
            with_pid_file, f"{CLUSTER_DIR}/{daemon}.out.log", env={"SLURM_CONF": self.conf_of(cluster)}, foreign=foreign
        )

    def kill(self, daemon: str, signal_name: str = "KILL") -> None:
        """Send a signal to a daemon. For KILL and TERM, wait until it exits."""
        wait = "; while kill -0 $p 2>/dev/null; do sleep 0.05; done" if signal_name in ("KILL", "TERM") else ""
        self.check_output(f"p=$(cat {CLUSTER_DIR}/{daemon}.pid); kill -{signal_name} $p{wait}", host=True)

    def leader_of(self, cluster: str) -> str:
        """Return the name of the cluster's controller that last registered with the accounting daemon."""
        self.await_registered(cluster)
        query = f"sacctmgr -nP list cluster {cluster} format=controlhost"
        host = self.check_output(query, clients=self._dbd_client_release).strip()
        return next(name for name, address in self._addresses(self.members[cluster]).items() if address == host)

    def await_registered(self, cluster: str) -> None:
        """Wait until the cluster's controller has registered with the accounting daemon."""
        query = f"sacctmgr -nP list cluster {cluster} format=controlport"
        self.wait_until(f"{query} | grep -qx {self.port_of(cluster)}", clients=self._dbd_client_release)

    def _start(self) -> None:
        """Write the configuration, start all daemons and wait until the nodes are idle."""
        self.expose_paths(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        self.run("mount -t tmpfs tmpfs /etc/munge")
        for name in _FLURM_COMMANDS.split():
            self.write(f"/mnt/own/{name}", f'#!/bin/sh\nexec {PROGRAMS}/flurm {name} "$@"\n', mode=0o755)
        for member in self.members.values():
            self._configure(member)
        self.write("/etc/slurm/slurm.conf", self.read(self.conf_of()))
        self.write(
            "/etc/slurm/slurmdbd.conf",
            f"{DBD_CONF}StorageLoc={STORAGE_LOCATIONS[self.deployment.database]}\n",
            mode=0o600,
        )
        self.write(DBD_ENV["FLURM_CONF"], f'[flurm]\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "{CLUSTER_DIR}/own"\n')
        clients, self.clients = self.clients, self._dbd_client_release
        self.start_database()
        self.start_dbd(self.deployment.backend)
        for entry in (*(f"cluster {name}" for name in self.members), "account staff", "user alice,bob account=staff"):
            self.check_output(f"sacctmgr -i add {entry}")
        self.clients = clients
        for attribute in ("controller_names", "node_names"):
            for member in self.members.values():
                for daemon in getattr(member, attribute):
                    self.start(daemon)
            for name in self.members:
                self.await_registered(name)
        for member in (entry for entry in self.members.values() if entry.nodes):
            idle = f'[ "$(sinfo --local -h -p debug -o %D/%T)" = {member.nodes}/idle ]'
            self.wait_until(idle, at=member.name, clients=NEWER if member.software == NEWER else OLDER)

    @property
    def _dbd_client_release(self) -> str:
        """The release of the Slurm clients to use with the accounting daemon."""
        return NEWER if self.backend == NEWER else OLDER

    def _cluster_number(self, cluster: str) -> int:
        return list(self.members).index(cluster) + 1

    def _addresses(self, member: ClusterSpec) -> dict[str, str]:
        """Return the IP address of each of a cluster's controllers, by name."""
        net = self._cluster_number(member.name) if member.controllers > 1 else 0
        return {name: f"127.0.{net}.{n}" for n, name in enumerate(member.controller_names, 1)}

    def _configure(self, member: ClusterSpec) -> None:
        """Write a cluster's configuration files and record how to start its daemons."""
        name, directory, foreign = member.name, f"{CLUSTER_DIR}/{member.name}", member.software == NEWER
        self.write(self.conf_of(name), self._slurm_conf(member, directory))
        self.write(f"/etc/slurm/{name}/cgroup.conf", f"CgroupPlugin={'disabled' if foreign else 'cgroup/v1'}\n")
        self.run(
            ["mkdir", "-p", f"{directory}/state", *(f"{directory}/spool.{daemon}" for daemon in member.node_names)]
        )
        if member.software != FLURM:
            self._launch_specs[name] = ["slurmctld", "-D"], name, foreign
            self._launch_specs |= {
                daemon: (["slurmd", "-D", "-N", daemon], name, foreign) for daemon in member.node_names
            }
            return
        if member.controllers > 1:
            names = " ".join(member.controller_names)
            self.check_output(f"flurm cert bootstrap {directory}/tls --cluster {name} {names}", host=True)
        for daemon in (*member.controller_names, *member.node_names):
            directories = {"state_dir": f"{directory}/{daemon}", "log_dir": f"{directory}/{daemon}-log"}
            text = "[flurm]\n" + _toml({"slurm_conf": self.conf_of(name), "munge_key": MUNGE_KEY} | directories)
            if daemon in member.node_names:
                text += "[flurm.slurmd]\n" + _toml({"node_name": daemon, "spool_dir": f"{directory}/spool.{daemon}"})
                argv = [f"{PROGRAMS}/flurmd", "--foreground"]
            else:
                text += self._controller_toml(member, daemon, directory)
                argv = [f"{PROGRAMS}/flurm", "foreground"]
            self.write(f"{CLUSTER_DIR}/{daemon}.toml", text)
            self._launch_specs[daemon] = [*argv, "--config", f"{CLUSTER_DIR}/{daemon}.toml"], name, False

    def _controller_toml(self, member: ClusterSpec, name: str, directory: str) -> str:
        """Return the flurm.toml settings specific to one controller."""
        port, addresses, tls = self.port_of(member.name), self._addresses(member), f"{directory}/tls/{name}"
        text = _toml({"http_host": addresses[name], "http_port": port + 3})
        if member.controllers == 1:
            return text
        files = {"raft_ca": f"{tls}/ca.pem", "raft_certificate": f"{tls}/cert.pem", "raft_key": f"{tls}/key.pem"}
        peers = ", ".join(
            f'{{ name = "{peer}", host = "{host}", port = {port}, raft_port = {port - 1} }}'
            for peer, host in addresses.items()
        )
        text += _toml(
            {"controller_name": name, "slurmctld_host": addresses[name], "raft_port": port - 1}
            | files
            | RELAXED_TIMINGS
        )
        return f"{text}controllers = [{peers}]\n"

    def _slurm_conf(self, member: ClusterSpec, directory: str) -> str:
        hosts = self._addresses(member).items() if member.controllers > 1 else [("ctl", "127.0.0.1")]
        first_port = 17000 + 100 * self._cluster_number(member.name)
        overrides = (
            f"ClusterName={member.name}",
            *(f"SlurmctldHost={name}({address})" for name, address in hosts),
            "AccountingStorageType=accounting_storage/slurmdbd",
            "AccountingStorageHost=ctl",
            "FirstJobId=1",
            "SlurmdTimeout=300",
        )
        text = slurm_conf(port=self.port_of(member.name), directory=directory, extra_lines=overrides)
        base_lines = [line for line in text.splitlines() if not line.startswith(("NodeName=n", "PartitionName="))]
        replaced = {line.partition("=")[0] for line in member.conf} - {"NodeName", "PartitionName"}
        nodes = [
            f"NodeName={name} NodeHostname=ctl NodeAddr=127.0.0.1 Port={first_port + n}"
            for n, name in enumerate(member.node_names or [f"{member.name}1"], 1)
        ]
        partition = "PartitionName=debug Nodes=ALL Default=YES MaxTime=1:00:00 DefaultTime=10 State=UP"
        lines = [line for line in base_lines if line.partition("=")[0] not in replaced]
        return "\n".join([*lines, *nodes, partition, *member.conf, ""])


def _toml(keys: dict[str, object]) -> str:
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
