"""A sandbox with an accounting backend: slurmdbd, flurmdbd on one of three databases, or FLURM's controller."""

import os
import re
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import flurm
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH, CommandResult, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.support.waiting import until_loop

REPO = Path(__file__).parents[3]
NODES = ("n1", "n2")
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
MARIADB_URL = "mariadb://slurm:secret@127.0.0.1/slurm_acct_db"
DBD_CONF = f"""\
DbdHost=ctl
SlurmUser=root
PidFile={CLUSTER_DIR}/dbd.pid
LogFile={CLUSTER_DIR}/dbd.log
ArchiveDir=/mnt/root
TrackWCKey=yes
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=slurm
StoragePass=secret
"""
DBD_ENV = {"FLURM_CONF": f"{CLUSTER_DIR}/dbd.toml"}
STORAGE_LOCATIONS = {
    "sqlite": "sqlite:////mnt/db/db",
    "postgresql": "postgresql://postgres@127.0.0.1/postgres",
    "mariadb": "slurm_acct_db",
}
_MARIADB_OPTIONS = "--no-defaults --datadir=/mnt/db --tmpdir=/mnt/db --user=root --innodb-log-file-size=32M"
"""Each server needs its own tmpdir: at startup, MariaDB deletes all temporary tables in that directory."""
_CONF_LINE = re.compile(r"(?:(\w+\.conf): )?(.*)")
"""A configuration line, prefixed with the file name if it is not for slurm.conf."""
_CREATE_GPU_DEVICES = "mkdir /mnt/dev; for n in 0 1 2 3 4 5 6 7; do mknod -m 666 /mnt/dev/card$n c 60 $n; done"
"""Shell command that creates device nodes for gres.conf. Linux assigns no driver to this major number."""
_AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups"
DBD_PID = "$(cat /mnt/cluster/dbd.pid)"


class Deployment(NamedTuple):
    """The combination of daemons and database that a sandbox runs.

    `backend` is slurmdbd, flurmdbd or embedded. `controller` is slurmctld, flurm or empty for none.
    """

    backend: str
    database: str = "sqlite"
    controller: str = ""
    nodes: str = "flurmd"

    def __str__(self) -> str:
        return "-".join(self if self.controller else self[:2])


def accounting_skip_reason(release: str) -> str | None:
    """Return why an accounting sandbox cannot run on this host, or None if it can."""
    has_servers = POSTGRES and shutil.which("mariadbd", path=PATH) and shutil.which("slurmdbd", path=PATH)
    return skip_reason(release) or (None if has_servers else "`make slurm` installs slurmdbd, MariaDB and PostgreSQL")


class AccountingSandbox(Sandbox):
    """A sandbox with a running accounting backend in which the cluster testc is registered.

    `conf` holds extra slurm.conf lines. A PrivateData line is also written to slurmdbd.conf.
    """

    def __init__(self, deployment: Deployment, release: str = "22.05", conf: tuple[str, ...] = (), nodes=NODES) -> None:
        self.nodes = nodes
        self.deployment, self.release, self.conf, self.foreign = deployment, release, conf, release != "22.05"
        super().__init__(chroots.BY_RELEASE[release].ensure() if self.foreign else None)
        try:
            self._start()
        except BaseException:
            self.close()
            raise

    def _start(self) -> None:
        """Write the configuration files and start the database and the daemons."""
        deployment, is_embedded = self.deployment, self.deployment.backend == "embedded"
        self.expose_paths(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        base_conf = (
            "AccountingStorageType=accounting_storage/slurmdbd",
            "AccountingStorageHost=ctl",
            f"AccountingStoragePort={6817 if is_embedded else 6819}",
            "JobAcctGatherType=jobacct_gather/linux",
            "SlurmdTimeout=300",
        )
        files = {None: list(base_conf)}
        for name, line in (_CONF_LINE.fullmatch(entry).groups() for entry in self.conf):
            files.setdefault(name, []).append(line)
        self.write("/etc/slurm/slurm.conf", slurm_conf(extra_lines=tuple(files.pop(None))))
        for name, lines in files.items():
            self.write(f"/etc/slurm/{name}", "\n".join([*lines, ""]))
        if "gres.conf" in files:
            self.check_output(_CREATE_GPU_DEVICES, host=True)
        self.run("mount -t tmpfs tmpfs /etc/munge")
        self.start_database()
        if not is_embedded:
            extra = [
                f"StorageLoc={STORAGE_LOCATIONS[deployment.database]}",
                *(entry for entry in self.conf if "PrivateData" in entry),
            ]
            self.write("/etc/slurm/slurmdbd.conf", DBD_CONF + "\n".join([*extra, ""]), mode=0o600)
            self.write(DBD_ENV["FLURM_CONF"], f'[flurm]\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "{CLUSTER_DIR}/own"\n')
            self.start_dbd(deployment.backend)
            self.check_output(
                "sacctmgr -nP list cluster format=cluster | grep -qx testc || sacctmgr -i add cluster testc"
            )
        if deployment.controller or is_embedded:
            self._start_cluster(self.nodes if deployment.controller else ())

    def start_database(self) -> None:
        """Start or restart the database server."""
        log = f"{CLUSTER_DIR}/db.out.log"
        self.run("mkdir -p /mnt/db")
        if self.deployment.database == "mariadb":
            self.run(f"[ -d /mnt/db/mysql ] || mariadb-install-db {_MARIADB_OPTIONS} --skip-test-db", timeout_s=90)
            options = "--socket=/mnt/db/socket --pid-file=/mnt/db/pid --innodb-buffer-pool-size=512M"
            self.spawn(f"mariadbd {_MARIADB_OPTIONS} {options} --bind-address=127.0.0.1".split(), log)
            grant = "grant all on *.* to slurm@'127.0.0.1' identified by 'secret'"
            self.wait_until(
                f'mariadb -S /mnt/db/socket -e "{grant}; create database if not exists slurm_acct_db"', host=True
            )
        elif self.deployment.database == "postgresql":
            init_command = f"install -d -o postgres /mnt/db; {_AS_POSTGRES} {POSTGRES}/initdb -N -E UTF8 /mnt/db"
            self.run(f"[ -d /mnt/db/base ] || {{ {init_command}; }}", timeout_s=90)
            options = "-D /mnt/db -k /mnt/db -h 127.0.0.1 -c dynamic_shared_memory_type=mmap"
            self.spawn(f"unshare --ipc {_AS_POSTGRES} {POSTGRES}/postgres {options}".split(), log)
            self.wait_until(f"{POSTGRES}/pg_isready -h 127.0.0.1", host=True)

    def start_dbd(self, name: str) -> None:
        """Start slurmdbd or flurmdbd and wait until it responds."""
        program = name if name == "slurmdbd" else f"{PROGRAMS}/{name}"
        self.spawn(
            [program, "-D"], f"{CLUSTER_DIR}/dbd.out.log", env=DBD_ENV, foreign=self.foreign and name == "slurmdbd"
        )
        self.wait_until("sacctmgr -n list tres | grep -q cpu")

    def _start_cluster(self, nodes: tuple[str, ...]) -> None:
        """Start the controller and the node daemons, and wait until the nodes are idle."""
        deployment = self.deployment
        if deployment.controller == "slurmctld":
            self.run(f"mkdir -p {CLUSTER_DIR}/state")
            self.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        else:
            url = MARIADB_URL if deployment.database == "mariadb" else STORAGE_LOCATIONS[deployment.database]
            settings = (
                f'accounting_url = "{url}"\n'
                if deployment.backend == "embedded" and deployment.database != "sqlite"
                else ""
            )
            start_flurm(self, "", nodes=nodes if deployment.nodes == "flurmd" else (), settings=settings)
        self.wait_until("sacctmgr -nP list cluster format=controlport | grep -q 6817")
        # The accounts are copied only after registration.
        if deployment.controller == "flurm" and deployment.backend != "embedded":
            self.wait_until("scontrol show assoc_mgr flags=assoc | grep -q Account=root")
        for node in nodes if deployment.nodes == "slurmd" else ():
            start_real_slurmd(self, node, self.read("/etc/slurm/slurm.conf"), self.foreign)
        for node in nodes:
            self.wait_until(f"sinfo -h -n {node} -o %T | grep -qx idle")

    def try_run(self, command: str, user: str = "root", *, host: bool = False, timeout_s: int = 60) -> CommandResult:
        """Run a shell command and return its result without checking the exit code.

        The command uses the clients of the selected Slurm release, or the host's programs if `host` is set.
        """
        env = {"PATH": f"{PROGRAMS}:{PATH}", "PYTHONPATH": str(REPO)}
        return self.run(command, user, env, foreign=self.foreign and not host, timeout_s=timeout_s)

    def check_output(self, command: str, user: str = "root", **options) -> str:
        """Run a shell command, assert that it succeeds and return its stdout."""
        result = self.try_run(command, user, **options)
        assert result.exit == 0, (
            f"{command}: {result.exit}\n{result.stdout[-2000:]}{result.stderr[-2000:]}\n{self.logs()}"
        )
        return result.stdout

    def wait_until(self, condition: str, **options) -> None:
        """Repeat a shell command until it succeeds."""
        self.check_output(until_loop(condition), **options)

    def logs(self) -> str:
        """Return the last lines of each daemon's log."""
        return self.run(f"tail -n 25 {CLUSTER_DIR}/*.out.log").stdout


def kill_and_wait(sandbox, pid, signal_name="TERM"):
    sandbox.check_output(f"p={pid}; kill -{signal_name} $p; while kill -0 $p; do sleep 0.05; done")


def await_completed(sandbox, count):
    """Wait until sacct lists exactly `count` jobs, all completed."""
    sandbox.wait_until(f'[ "$(sacct -anXDP -S now-1hour -o state | uniq -c | xargs)" = "{count} COMPLETED" ]')
