"""A sandbox in which somebody keeps accounts: slurmdbd, flurmdbd on one of three databases, or FLURM's controller."""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import flurm
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, PATH, Outcome, Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not as why_no_slurm

REPO = Path(__file__).parents[2]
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
LOCATIONS = {
    "sqlite": "sqlite:////mnt/db/db",
    "postgresql": "postgresql://postgres@127.0.0.1/postgres",
    "mariadb": "slurm_acct_db",
}
_MARIADB = "--no-defaults --datadir=/mnt/db --tmpdir=/mnt/db --user=root --innodb-log-file-size=32M"
"""A server that starts removes the temporary tables of all that share its tmpdir."""
_OF_A_FILE = re.compile(r"(?:(\w+\.conf): )?(.*)")
"""A line of another file than slurm.conf has its name before it."""
_CARDS = "mkdir /mnt/dev; for n in 0 1 2 3 4 5 6 7; do mknod -m 666 /mnt/dev/card$n c 60 $n; done"
"""Device nodes for gres.conf to name. Linux keeps this major number free of drivers."""
_AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups"


class Cast(NamedTuple):
    """Who plays: `keeper` is slurmdbd, flurmdbd or embedded; `controller` slurmctld, flurm or nobody."""

    keeper: str
    database: str = "sqlite"
    controller: str = ""
    nodes: str = "flurmd"

    def __str__(self) -> str:
        return "-".join(self if self.controller else self[:2])


def why_not(release: str) -> str | None:
    """Why there can be no office here."""
    has_servers = POSTGRES and shutil.which("mariadbd", path=PATH) and shutil.which("slurmdbd", path=PATH)
    return why_no_slurm(release) or (None if has_servers else "`make slurm` installs slurmdbd, MariaDB and PostgreSQL")


class Office(Sandbox):
    """Cluster testc is known there. `conf`: further lines of slurm.conf; PrivateData is slurmdbd.conf's too."""

    def __init__(self, cast: Cast, release: str = "22.05", conf: tuple[str, ...] = (), nodes=NODES) -> None:
        self.nodes = nodes
        self.cast, self.release, self.conf, self.foreign = cast, release, conf, release != "22.05"
        super().__init__(roots.BY_RELEASE[release].ensure() if self.foreign else None)
        try:
            self._start()
        except BaseException:
            self.close()
            raise

    def _start(self) -> None:
        cast, is_embedded = self.cast, self.cast.keeper == "embedded"
        self.open_to_others(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        own = (
            "AccountingStorageType=accounting_storage/slurmdbd",
            "AccountingStorageHost=ctl",
            f"AccountingStoragePort={6817 if is_embedded else 6819}",
            "JobAcctGatherType=jobacct_gather/linux",
            "SlurmdTimeout=300",
        )
        files = {None: list(own)}
        for name, line in (_OF_A_FILE.fullmatch(each).groups() for each in self.conf):
            files.setdefault(name, []).append(line)
        self.write("/etc/slurm/slurm.conf", slurm_conf(more=tuple(files.pop(None))))
        for name, lines in files.items():
            self.write(f"/etc/slurm/{name}", "\n".join([*lines, ""]))
        if "gres.conf" in files:
            self.does(_CARDS, host=True)
        self.run("mount -t tmpfs tmpfs /etc/munge")
        self.start_database()
        if not is_embedded:
            more = [f"StorageLoc={LOCATIONS[cast.database]}", *(each for each in self.conf if "PrivateData" in each)]
            self.write("/etc/slurm/slurmdbd.conf", DBD_CONF + "\n".join([*more, ""]), mode=0o600)
            self.write(DBD_ENV["FLURM_CONF"], f'[flurm]\nmunge_key = "{MUNGE_KEY}"\nstate_dir = "{CLUSTER_DIR}/own"\n')
            self.start_keeper(cast.keeper)
            self.does("sacctmgr -nP list cluster format=cluster | grep -qx testc || sacctmgr -i add cluster testc")
        if cast.controller or is_embedded:
            self._start_cluster(self.nodes if cast.controller else ())

    def start_database(self) -> None:
        """Start its server, also again."""
        log = f"{CLUSTER_DIR}/db.out.log"
        self.run("mkdir -p /mnt/db")
        if self.cast.database == "mariadb":
            self.run(f"[ -d /mnt/db/mysql ] || mariadb-install-db {_MARIADB} --skip-test-db", timeout_s=90)
            own = "--socket=/mnt/db/socket --pid-file=/mnt/db/pid --innodb-buffer-pool-size=512M"
            self.spawn(f"mariadbd {_MARIADB} {own} --bind-address=127.0.0.1".split(), log)
            grant = "grant all on *.* to slurm@'127.0.0.1' identified by 'secret'"
            self.until(
                f'mariadb -S /mnt/db/socket -e "{grant}; create database if not exists slurm_acct_db"', host=True
            )
        elif self.cast.database == "postgresql":
            make = f"install -d -o postgres /mnt/db; {_AS_POSTGRES} {POSTGRES}/initdb -N -E UTF8 /mnt/db"
            self.run(f"[ -d /mnt/db/base ] || {{ {make}; }}", timeout_s=90)
            own = "-D /mnt/db -k /mnt/db -h 127.0.0.1 -c dynamic_shared_memory_type=mmap"
            self.spawn(f"unshare --ipc {_AS_POSTGRES} {POSTGRES}/postgres {own}".split(), log)
            self.until(f"{POSTGRES}/pg_isready -h 127.0.0.1", host=True)

    def start_keeper(self, name: str) -> None:
        """Start slurmdbd or flurmdbd."""
        program = name if name == "slurmdbd" else f"{PROGRAMS}/{name}"
        self.spawn(
            [program, "-D"], f"{CLUSTER_DIR}/dbd.out.log", env=DBD_ENV, foreign=self.foreign and name == "slurmdbd"
        )
        self.until("sacctmgr -n list tres | grep -q cpu")

    def _start_cluster(self, nodes: tuple[str, ...]) -> None:
        cast = self.cast
        if cast.controller == "slurmctld":
            self.run(f"mkdir -p {CLUSTER_DIR}/state")
            self.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        else:
            url = MARIADB_URL if cast.database == "mariadb" else LOCATIONS[cast.database]
            settings = f'accounting_url = "{url}"\n' if cast.keeper == "embedded" and cast.database != "sqlite" else ""
            start_flurm(self, "", nodes=nodes if cast.nodes == "flurmd" else (), settings=settings)
        self.until("sacctmgr -nP list cluster format=controlport | grep -q 6817")
        if cast.controller == "flurm" and cast.keeper != "embedded":  # it registers first, and then copies the accounts
            self.until("scontrol show assoc_mgr flags=assoc | grep -q Account=root")
        for node in nodes if cast.nodes == "slurmd" else ():
            start_real_slurmd(self, node, self.read("/etc/slurm/slurm.conf"), self.foreign)
        for node in nodes:
            self.until(f"sinfo -h -n {node} -o %T | grep -qx idle")

    def tries(self, command: str, user: str = "root", *, host: bool = False, timeout_s: int = 60) -> Outcome:
        """What comes of a command, with the release's clients unless it needs the `host`'s programs."""
        env = {"PATH": f"{PROGRAMS}:{PATH}", "PYTHONPATH": str(REPO)}
        return self.run(command, user, env, foreign=self.foreign and not host, timeout_s=timeout_s)

    def does(self, command: str, user: str = "root", **how) -> str:
        """What a command prints that succeeds."""
        done = self.tries(command, user, **how)
        assert done.exit == 0, f"{command}: {done.exit}\n{done.stdout[-2000:]}{done.stderr[-2000:]}\n{self.logs()}"
        return done.stdout

    def until(self, condition: str, **how) -> None:
        """Wait for a command to succeed."""
        self.does(f"until {condition}; do sleep 0.1; done", **how)

    def logs(self) -> str:
        """What the daemons have said last."""
        return self.run(f"tail -n 25 {CLUSTER_DIR}/*.out.log").stdout
