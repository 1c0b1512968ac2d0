"""The files that the daemons of a release leave behind: state directory, backup, node spool and accounting database.

The daemons are killed, so the state directory holds a snapshot and a log to replay. One job ends after the controller
has died, so its exit status exists only in the node's spool. Each archive also holds what Slurm's clients printed.
"""

import json
import os
import shutil
import signal
from pathlib import Path

from tests.support.accounting.sandbox import POSTGRES, AccountingSandbox, Deployment
from tests.support.slurm.flurm_cluster import PROGRAMS, spawn_daemon
from tests.support.slurm.sandbox import CLUSTER_DIR

BACKENDS = {
    "sqlite": Deployment("embedded", "sqlite", "flurm"),
    "postgresql": Deployment("embedded", "postgresql", "flurm"),
    "mariadb": Deployment("flurmdbd", "mariadb", "flurm"),
}
CONF = ("FirstJobId=1", "AccountingStoreFlags=job_script,job_comment")
NODES = ("n3",)
UNREPORTED_JOB = 7
"""The job whose exit status is in the spool. It creates STARTED_FILE when it starts."""
STARTED_FILE = "/mnt/alice/started"
FLURM = f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm"
BACKUP = f"{CLUSTER_DIR}/backup.tar.gz"

_ARCHIVE, _OUTPUTS_FILE, _DUMP = "/mnt/root/archive.tar.xz", f"{CLUSTER_DIR}/printed.json", f"{CLUSTER_DIR}/dump.sql"
_DUMP_AND_LOAD = {
    "sqlite": ("true", "true"),
    "postgresql": (
        f"{POSTGRES}/pg_dump -h 127.0.0.1 -U postgres | grep -Ev '^.(un)?restrict '",
        f"{POSTGRES}/psql -h 127.0.0.1 -U postgres -v ON_ERROR_STOP=1",
    ),
    "mariadb": ("mariadb-dump -S /mnt/db/socket --hex-blob slurm_acct_db", "mariadb -S /mnt/db/socket slurm_acct_db"),
}
_ADMINISTRATION = (
    "sacctmgr -i add qos short maxwall=30 priority=5",
    "sacctmgr -i add account physics fairshare=7 grptres=cpu=6",
    "sacctmgr -i add user alice account=physics qos=normal,short",
    "sacctmgr -i add coordinator account=physics names=alice",
    "until scontrol show assoc_mgr flags=assoc | grep -q UserName=alice; do sleep 0.1; done",
    "scontrol update nodename=n2 state=drain reason='broken fan'",
    "scontrol update partitionname=debug maxtime=77",
    "scontrol create reservation reservationname=later users=alice nodes=n3 starttime=2090-01-01 duration=60",
)
_JOBS = (
    "sbatch -W -J completed -q short --comment=kept --wrap 'srun -n1 true'",
    "! sbatch -W -J failed --wrap 'exit 3'",
    "sbatch -H -J cancelled --wrap true && scancel 3",
    "sbatch -H -J held --wrap 'echo from the old release'",
    "sbatch -J dependent -d afterok:4 --wrap true",
    "sbatch -H -J array -a 0-99%4 --wrap true",
    f"sbatch -p long -t 10000-0 --wrap 'touch {STARTED_FILE}; until [ -e end ]; do sleep 0.1; done; exit 7'",
)
_QUERIES = (
    "squeue -h -j 4,5,6 -o '%i|%j|%u|%a|%T|%E|%V'",
    "sinfo -h -n n2 -p debug -o '%E|%l'",
    "sinfo -hT",
    "sacct -nP -j 1,2,3 -o jobid,jobname,user,account,qos,state,exitcode,submit,start,end,alloctres,comment",
    "sacct -j 1 --batch-script",
    "sacctmgr -nP list assoc format=id,account,user,share,grptres,qos",
    "sacctmgr -nP list qos format=id,name,priority,maxwall",
    "sacctmgr -nP list user withcoord",
    "sacctmgr -nP list transactions",
)


class Installation(AccountingSandbox):
    """A controller, a node and accounting storage that a test can kill."""

    def __init__(self, database: str) -> None:
        super().__init__(BACKENDS[database], conf=CONF, nodes=NODES)

    def kill(self, program: str) -> None:
        for daemon in self._daemons:
            if f"{PROGRAMS}/{program} " in daemon.args[-1] and daemon.poll() is None:
                os.kill(int(Path(f"/proc/{daemon.pid}/task/{daemon.pid}/children").read_text()), signal.SIGKILL)
                daemon.wait(60)

    def run_queries(self, queries=_QUERIES) -> dict[str, str]:
        """Run each query command and return its output, keyed by the command."""
        return {query: self.check_output(query) for query in queries}


class ReopenedInstallation(Installation):
    """The current release, started on the files in `directory`."""

    def __init__(self, directory: Path, database: str) -> None:
        self._archive = directory / f"{database}.tar.xz"
        super().__init__(database)
        self.recorded: dict[str, str] = json.loads(self.read(_OUTPUTS_FILE))

    def start_database(self) -> None:
        super().start_database()
        shutil.copyfile(self._archive, self.host_path(_ARCHIVE))
        self.check_output(
            f"tar xf {_ARCHIVE} --acls -C {CLUSTER_DIR} && {_DUMP_AND_LOAD[self.deployment.database][1]} < {_DUMP}"
        )


def record(directory: Path) -> None:
    """Run the scenario on each database backend and write one archive for each into `directory`."""
    for database in BACKENDS:
        with Installation(database) as site:
            site.kill("flurm")
            site.check_output(f"echo 'raft_snapshot_interval = 25' >> {CLUSTER_DIR}/flurm.toml")
            spawn_daemon(site, "flurm")
            site.wait_until("scontrol ping | grep -q UP")
            for command in _ADMINISTRATION:
                site.check_output(command)
            for command in _JOBS:
                site.check_output(f"unset PYTHONPATH; PATH=/usr/bin; {command}", "alice")
            site.wait_until(f"[ -e {STARTED_FILE} ] && sacct -nX -j {UNREPORTED_JOB} -o state | grep -q RUNNING")
            site.write(_OUTPUTS_FILE, json.dumps(site.run_queries(), indent=1))
            site.check_output(f"{FLURM} backup create {BACKUP}")
            site.kill("flurm")
            site.wait_until(f"touch /mnt/alice/end; find {CLUSTER_DIR}/spool.n3 -name status | grep -q .")
            site.kill("flurmd")
            site.kill("flurmdbd")
            site.check_output(f"{_DUMP_AND_LOAD[database][0]} > {_DUMP}")
            excludes = " ".join(f"--exclude='{name}'" for name in ("*.log", "*.toml", "*.pid", "*.key", "*.conf"))
            site.check_output(f"tar cJf {_ARCHIVE} --acls --sort=name -C {CLUSTER_DIR} {excludes} .")
            shutil.copyfile(site.host_path(_ARCHIVE), directory / f"{database}.tar.xz")
