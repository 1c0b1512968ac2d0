"""A sandbox with one accounting daemon and several clusters, each FLURM's or real Slurm's.

    with Campus([Member("alpha", controllers=3), Member("beta", "24.11")], keeper="flurmdbd") as campus:
        campus.federate("both", "alpha", "beta")
        campus.does("sbatch -M alpha --wrap true", "alice", at="beta", clients="24.11")
        campus.kill(campus.leader_of("alpha"))

The k-th cluster has its slurm.conf in /etc/slurm/NAME, its files in /mnt/cluster/NAME, its controller at port
6807 + 10k and nodes NAME1, NAME2 ... of 2 CPUs in partition `debug`. One controller is called as its cluster and is at
127.0.0.1; three are NAME-1 to NAME-3 at 127.0.k.1-3. alice and bob are in account `staff` everywhere. Slurm 22.05 and
24.11 do not talk to each other: they are too far apart.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import flurm
from tests.accounting.office import DBD_CONF, DBD_ENV, LOCATIONS, REPO, Cast, Office
from tests.faults.controllers import CALM
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH, Outcome, Sandbox
from tests.slurm.slurm_conf import slurm_conf

FLURM, OLDER, NEWER = "flurm", "22.05", "24.11"
_OWN_COMMANDS = "sacct sacctmgr salloc sbatch scancel scontrol sinfo sprio squeue sreport srun sshare"


class Member(NamedTuple):
    """A cluster. `runs` is FLURM or a release of Slurm, on its nodes too; `conf` are further lines of slurm.conf."""

    name: str
    runs: str = FLURM
    controllers: int = 1
    nodes: int = 1
    conf: tuple[str, ...] = ()

    @property
    def controller_names(self) -> list[str]:
        return [f"{self.name}-{n + 1}" for n in range(self.controllers)] if self.controllers > 1 else [self.name]

    @property
    def node_names(self) -> list[str]:
        return [f"{self.name}{n + 1}" for n in range(self.nodes)]


class Campus(Office):
    """Up when it is made: all clusters are registered, their nodes idle.

    `keeper` is flurmdbd, or the release of a real slurmdbd, which takes no controller or client newer than itself.
    `clients` are those of commands that name none: a release, or FLURM for its own.
    """

    def __init__(self, members: Sequence[Member], keeper: str = "flurmdbd", clients: str = OLDER) -> None:
        self.members, self.keeper, self.clients = {each.name: each for each in members}, keeper, clients
        self.cast = Cast("flurmdbd") if keeper == "flurmdbd" else Cast("slurmdbd", "mariadb")
        self.foreign = keeper == NEWER
        self.release = clients
        self._starts: dict[str, tuple[list[str], str, bool]] = {}
        Sandbox.__init__(self, roots.TRIXIE.ensure())
        try:
            self._start()
        except BaseException:
            self.close()
            raise

    def tries(
        self,
        command: str,
        user: str = "root",
        *,
        at: str = "",
        clients: str = "",
        host: bool = False,
        timeout_s: int = 60,
    ) -> Outcome:
        """What comes of a command on a login node of cluster `at`, the first one unless told."""
        clients = OLDER if host else clients or self.clients
        own = "/mnt/own:" if clients == FLURM else ""
        env = {"PATH": f"{own}{PROGRAMS}:{PATH}", "PYTHONPATH": str(REPO), "SLURM_CONF": self.conf_of(at)}
        return self.run(command, user, env, foreign=clients == NEWER, timeout_s=timeout_s)

    def conf_of(self, cluster: str = "") -> str:
        """Where its slurm.conf is."""
        return f"/etc/slurm/{cluster or next(iter(self.members))}/slurm.conf"

    def port_of(self, cluster: str) -> int:
        """That of its controllers."""
        return 6807 + 10 * self._number(cluster)

    def federate(self, name: str, *clusters: str) -> None:
        """Make a federation of these."""
        self.does(f"sacctmgr -i add federation {name} clusters={','.join(clusters)}", clients=self._for_accounts)

    def start(self, daemon: str) -> None:
        """Start a controller or a node's daemon by its name, also again."""
        words, cluster, foreign = self._starts[daemon]
        noted = ["sh", "-c", f'echo $$ > {CLUSTER_DIR}/{daemon}.pid; exec "$@"', "sh", *words]
        self.spawn(noted, f"{CLUSTER_DIR}/{daemon}.out.log", env={"SLURM_CONF": self.conf_of(cluster)}, foreign=foreign)

    def kill(self, daemon: str, how: str = "KILL") -> None:
        """Send one a signal; after KILL and TERM it is gone."""
        wait = "; while kill -0 $p 2>/dev/null; do sleep 0.05; done" if how in ("KILL", "TERM") else ""
        self.does(f"p=$(cat {CLUSTER_DIR}/{daemon}.pid); kill -{how} $p{wait}", host=True)

    def leader_of(self, cluster: str) -> str:
        """The controller that has registered last."""
        self.await_registered(cluster)
        ask = f"sacctmgr -nP list cluster {cluster} format=controlhost"
        host = self.does(ask, clients=self._for_accounts).strip()
        return next(name for name, address in self._addresses(self.members[cluster]).items() if address == host)

    def await_registered(self, cluster: str) -> None:
        """Wait until the accounting daemon knows where its controller is."""
        ask = f"sacctmgr -nP list cluster {cluster} format=controlport"
        self.until(f"{ask} | grep -qx {self.port_of(cluster)}", clients=self._for_accounts)

    def _start(self) -> None:
        self.open_to_others(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        self.run("mount -t tmpfs tmpfs /etc/munge")
        for name in _OWN_COMMANDS.split():
            self.write(f"/mnt/own/{name}", f'#!/bin/sh\nexec {PROGRAMS}/flurm {name} "$@"\n', mode=0o755)
        for member in self.members.values():
            self._configure(member)
        self.write("/etc/slurm/slurm.conf", self.read(self.conf_of()))
        self.write("/etc/slurm/slurmdbd.conf", f"{DBD_CONF}StorageLoc={LOCATIONS[self.cast.database]}\n", mode=0o600)
        self.write(DBD_ENV["FLURM_CONF"], f'[flurm]\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "{CLUSTER_DIR}/own"\n')
        clients, self.clients = self.clients, self._for_accounts
        self.start_database()
        self.start_keeper(self.cast.keeper)
        for each in (*(f"cluster {name}" for name in self.members), "account staff", "user alice,bob account=staff"):
            self.does(f"sacctmgr -i add {each}")
        self.clients = clients
        for names in ("controller_names", "node_names"):
            for member in self.members.values():
                for daemon in getattr(member, names):
                    self.start(daemon)
            for name in self.members:
                self.await_registered(name)
        for member in (each for each in self.members.values() if each.nodes):
            idle = f'[ "$(sinfo --local -h -p debug -o %D/%T)" = {member.nodes}/idle ]'
            self.until(idle, at=member.name, clients=NEWER if member.runs == NEWER else OLDER)

    @property
    def _for_accounts(self) -> str:
        return NEWER if self.keeper == NEWER else OLDER

    def _number(self, cluster: str) -> int:
        return list(self.members).index(cluster) + 1

    def _addresses(self, member: Member) -> dict[str, str]:
        net = self._number(member.name) if member.controllers > 1 else 0
        return {name: f"127.0.{net}.{n}" for n, name in enumerate(member.controller_names, 1)}

    def _configure(self, member: Member) -> None:
        name, directory, foreign = member.name, f"{CLUSTER_DIR}/{member.name}", member.runs == NEWER
        self.write(self.conf_of(name), self._slurm_conf(member, directory))
        self.write(f"/etc/slurm/{name}/cgroup.conf", f"CgroupPlugin={'disabled' if foreign else 'cgroup/v1'}\n")
        self.run(["mkdir", "-p", f"{directory}/state", *(f"{directory}/spool.{each}" for each in member.node_names)])
        if member.runs != FLURM:
            self._starts[name] = ["slurmctld", "-D"], name, foreign
            self._starts |= {each: (["slurmd", "-D", "-N", each], name, foreign) for each in member.node_names}
            return
        if member.controllers > 1:
            names = " ".join(member.controller_names)
            self.does(f"flurm cert bootstrap {directory}/tls --cluster {name} {names}", host=True)
        for each in (*member.controller_names, *member.node_names):
            own = {"state_dir": f"{directory}/{each}", "log_dir": f"{directory}/{each}-log"}
            text = "[flurm]\n" + _toml({"slurm_conf": self.conf_of(name), "munge_key": MUNGE_KEY} | own)
            if each in member.node_names:
                text += "[flurm.slurmd]\n" + _toml({"node_name": each, "spool_dir": f"{directory}/spool.{each}"})
                words = [f"{PROGRAMS}/flurmd", "--foreground"]
            else:
                text += self._of_a_controller(member, each, directory)
                words = [f"{PROGRAMS}/flurm", "foreground"]
            self.write(f"{CLUSTER_DIR}/{each}.toml", text)
            self._starts[each] = [*words, "--config", f"{CLUSTER_DIR}/{each}.toml"], name, False

    def _of_a_controller(self, member: Member, name: str, directory: str) -> str:
        port, addresses, tls = self.port_of(member.name), self._addresses(member), f"{directory}/tls/{name}"
        text = _toml({"http_host": addresses[name], "http_port": port + 3})
        if member.controllers == 1:
            return text
        files = {"raft_ca": f"{tls}/ca.pem", "raft_certificate": f"{tls}/cert.pem", "raft_key": f"{tls}/key.pem"}
        all_of_them = ", ".join(
            f'{{ name = "{each}", host = "{host}", port = {port}, raft_port = {port - 1} }}'
            for each, host in addresses.items()
        )
        text += _toml(
            {"controller_name": name, "slurmctld_host": addresses[name], "raft_port": port - 1} | files | CALM
        )
        return f"{text}controllers = [{all_of_them}]\n"

    def _slurm_conf(self, member: Member, directory: str) -> str:
        hosts = self._addresses(member).items() if member.controllers > 1 else [("ctl", "127.0.0.1")]
        first_port = 17000 + 100 * self._number(member.name)
        own = (
            f"ClusterName={member.name}",
            *(f"SlurmctldHost={name}({address})" for name, address in hosts),
            "AccountingStorageType=accounting_storage/slurmdbd",
            "AccountingStorageHost=ctl",
            "FirstJobId=1",
            "SlurmdTimeout=300",
        )
        text = slurm_conf(port=self.port_of(member.name), directory=directory, more=own)
        kept = [line for line in text.splitlines() if not line.startswith(("NodeName=n", "PartitionName="))]
        replaced = {line.partition("=")[0] for line in member.conf} - {"NodeName", "PartitionName"}
        nodes = [
            f"NodeName={name} NodeHostname=ctl NodeAddr=127.0.0.1 Port={first_port + n}"
            for n, name in enumerate(member.node_names or [f"{member.name}1"], 1)
        ]
        partition = "PartitionName=debug Nodes=ALL Default=YES MaxTime=1:00:00 DefaultTime=10 State=UP"
        lines = [line for line in kept if line.partition("=")[0] not in replaced]
        return "\n".join([*lines, *nodes, partition, *member.conf, ""])


def _toml(keys: dict[str, object]) -> str:
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
