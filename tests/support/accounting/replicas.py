"""Three in-process controllers with an accounting backend, and the faults that tests inject into them."""

import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
import time
import urllib.request

import pytest
from click.testing import CliRunner

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history.database import Database
from flurm.cli.group import group
from flurm.controller.ha import proposals
from flurm.controller.ha.membership import Membership
from flurm.controller.names import STATE_MANAGER
from flurm.core import commands
from flurm.core.jobs.targets import Target
from flurm.net.persistent import PersistentRpcError, connect_to_accounting
from flurm.net.rpc import UnreachableError
from flurm.raft.effects import TakeSnapshot
from protocol import messages as w
from protocol.auth import MungeKey, Signer
from protocol.constants import NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import DbJobFlag, JobCondFlag
from tests.support.accounting.sandbox import POSTGRES
from tests.support.controller.three_controllers import KEY, ThreeControllers
from tests.support.ports import free_ports
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import PATH
from tests.support.waiting import wait_until

TIMEOUT_S = 40


def start_flurmdbd(directory, port):
    """Start flurmdbd on a loopback port with a SQLite database in `directory`, and return the process."""
    conf = f"DbdHost=localhost DbdAddr=127.0.0.1 DbdPort={port} CommunicationParameters=NoInAddrAny"
    conf += f" SlurmUser={os.getuid()} PidFile={directory}/pid StorageLoc=sqlite:///{directory}/db"
    (directory / "slurmdbd.conf").write_text(conf.replace(" ", "\n"))
    (directory / "slurmdbd.conf").chmod(0o600)
    (directory / "dbd.toml").write_text(
        f'[flurm]\nmunge_key = "{directory}/munge.key"\nstate_dir = "{directory}/own"\n'
    )
    env = {"SLURM_CONF": f"{directory}/slurm.conf", "FLURM_CONF": f"{directory}/dbd.toml"}
    return subprocess.Popen([PROGRAMS / "flurmdbd", "-D"], env=os.environ | env)


def unfinished_job_ids(port):
    """Return the IDs of unfinished jobs in the daemon on `port`, or an empty list if it is unreachable."""
    try:
        with connect_to_accounting([("127.0.0.1", port)], "three", Signer(MungeKey(KEY), 0, 0)) as connection:
            cond = w.DbJobCond(db_flags=DbJobFlag.NOTSET, flags=JobCondFlag.RUNAWAY)
            reply = connection.ask(Dbd.DBD_GET_JOBS_COND, cond)
            return [job.jobid for job in reply.items or ()]
    except UnreachableError:
        return []


@contextlib.contextmanager
def database_server(kind):
    """Run PostgreSQL or MariaDB on a loopback port and yield its URL."""
    mariadbd = shutil.which("mariadbd", path=PATH)
    if os.geteuid() or not (POSTGRES and mariadbd):
        pytest.skip("needs root, and the database servers that `make slurm` installs")
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(dir="/tmp") as data:
        if kind == "postgresql":
            user, url = "postgres", f"postgresql://postgres@127.0.0.1:{port}/postgres"
            create = f"{POSTGRES}/initdb -N -E UTF8 {data}"
            serve = f"{POSTGRES}/postgres -D {data} -k {data} -h 127.0.0.1 -p {port}"
        else:
            user, url = "mysql", f"mariadb://root@127.0.0.1:{port}/test"
            options = f"--no-defaults --datadir={data} --tmpdir={data} --innodb-log-file-size=32M"
            create = f"mariadb-install-db {options}"
            serve = f"{mariadbd} {options} --skip-grant-tables --socket={data}/s --bind-address=127.0.0.1 --port={port}"
        shutil.chown(data, user)
        subprocess.run(create.split(), user=user, cwd=data, env={"PATH": PATH}, check=True)
        with subprocess.Popen(serve.split(), user=user, cwd=data, env={"PATH": PATH}) as server:
            try:
                wait_until(lambda: _accepts_connections(url), TIMEOUT_S)
                yield url
            finally:
                server.send_signal(signal.SIGQUIT)


def _accepts_connections(url):
    try:
        Database(url).close()
    except AccountingUnavailableError:
        return False
    return True


def job_filter(ids):
    """Return a filter for these jobs. It also matches held jobs, which a time window does not."""
    steps = [w.SelectedStep(w.StepId(0, job_id, NO_VAL, NO_VAL), NO_VAL, NO_VAL) for job_id in ids]
    return w.DbJobCond(db_flags=DbJobFlag.NOTSET, flags=JobCondFlag.NO_TRUNC, step_list=steps)


def corrupt_table(file, table):
    """Overwrite the root page of one table in a closed database, so that the database still opens."""
    with contextlib.closing(sqlite3.connect(file)) as connection:
        (page,) = connection.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (table,)).fetchone()
        (size,) = connection.execute("PRAGMA page_size").fetchone()
    with file.open("r+b") as opened:
        opened.seek((page - 1) * size)
        opened.write(b"\xff" * size)


class Replicas(ThreeControllers):
    """Three controllers that compact their logs and purge ended jobs quickly. `ids` lists all submitted jobs."""

    def __init__(self, directory, *, daemon_port=None, **settings):
        if daemon_port:
            storage = {"Type": "accounting_storage/slurmdbd", "Host": "127.0.0.1", "Port": str(daemon_port)}
            settings |= {f"slurm.AccountingStorage{key}": text for key, text in storage.items()}
        timing = {"raft_election_timeout": [700, 1400], "raft_heartbeat_interval": 100}
        super().__init__(directory, raft_snapshot_interval=10, min_job_age=1, **timing, **settings)
        self.ids, self.daemon_port, self.stopped = [], daemon_port, set()

    def env(self, name):
        return self.controllers[name].system.env

    def store(self, name):
        """Return the path of a controller's history database."""
        return self.directory / name / "state/accounting/history.db"

    def run_jobs(self, count):
        """Submit and cancel jobs, and purge them, so that only their accounting records remain."""
        name = min(self.controllers.keys() - self.stopped)
        system, ids = (
            self.controllers[name].system,
            [self.client(name).submit("true", priority=0) for _ in range(count)],
        )
        for job_id in ids:
            proposals.propose(system, commands.KillJob(0, Target(job_id), now_s=int(time.time())), lambda: False)
        self.ids += ids
        self.await_applied()
        wait_until(lambda: not self.env(name).published.cluster.jobs, TIMEOUT_S)
        self.await_applied()

    def await_applied(self):
        """Wait until all running controllers have applied the same log index."""
        running = self.controllers.keys() - self.stopped
        wait_until(lambda: len({self.applied_index(name) for name in running}) == 1, TIMEOUT_S)

    def snapshot(self, name):
        """Make a controller take a Raft snapshot and wait for it."""
        index, system = self.applied_index(name), self.controllers[name].system

        def is_taken():
            """Return whether the snapshot exists, and request it if it does not."""
            newest = system.env.store.snapshots.newest().snapshot
            return (newest and newest.index >= index) or system.cast(STATE_MANAGER, TakeSnapshot(index))

        wait_until(is_taken, TIMEOUT_S)

    def stop(self, name):
        """Stop a controller after a snapshot, so that it replays nothing at its next start."""
        self.snapshot(name)
        self.controllers[name].stop()
        self.stopped.add(name)

    def start(self, name):
        """Restart a stopped controller and wait until it has caught up."""
        self.start_again(name)
        self.stopped.remove(name)
        wait_until(lambda: self.controllers[name].listener.is_open, TIMEOUT_S)
        self.await_applied()

    def miss_jobs(self, name):
        """Make a controller miss some jobs entirely: it catches up by installing a snapshot."""
        self.stop(name)
        self.run_jobs(8)
        for other in self.controllers.keys() - self.stopped:
            self.snapshot(other)
        self.start(name)

    def make_leader(self, name):
        """Transfer leadership to a controller and wait until it is the active leader."""
        if not self.env(name).published.is_active_leader:
            Membership(self.controllers[name].system).take_over()
        wait_until(lambda: self.env(name).published.is_active_leader, TIMEOUT_S)

    def connect(self, name, uid=None):
        """Open a slurmdbd connection to flurmdbd if there is one, otherwise to the named controller."""
        address = ("127.0.0.1", self.daemon_port) if self.daemon_port else (self.hosts[name], self.port)
        return connect_to_accounting([address], "three", Signer(MungeKey(KEY), os.getuid() if uid is None else uid, 0))

    def sacct(self, name, uid=None):
        """Return the ids of the ended jobs that a client of this controller sees."""
        with self.connect(name, uid) as connection:
            reply = connection.ask(Dbd.DBD_GET_JOBS_COND, job_filter(self.ids))
        return [job.jobid for job in reply.items or () if job.end]

    def stored(self, name):
        """Return the ids of the jobs in this controller's own store."""
        with self.env(name).accounts.store.flushed_database().reading() as connection:
            return sorted(connection.exec_driver_sql("SELECT jobid FROM flurm_jobs").scalars())

    def await_all_jobs(self, read, name):
        """Wait until `read`, which is `sacct` or `stored`, returns every job."""

        def is_complete():
            with contextlib.suppress(AccountingUnavailableError, PersistentRpcError, UnreachableError):
                return read(name) == self.ids

        with contextlib.suppress(AssertionError):
            wait_until(is_complete, TIMEOUT_S)
        assert read(name) == self.ids

    def failure(self, name):
        """Return a controller's persistent accounting failure message, or an empty string."""
        return self.env(name).failures.current_problems().get("accounting", "")

    def http(self, name, path):
        """Return the body of a GET request to a controller's HTTP port."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.hosts[name]}:{self.http_port}{path}") as reply:
            return reply.read().decode()

    def flurm(self, name, args):
        """Run the `flurm` command in-process with a controller's configuration."""
        return CliRunner().invoke(group, [*args.split(), "--config", str(self.controllers[name].config_path)])
