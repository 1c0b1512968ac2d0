"""The two sides of the comparison: how to configure, start and inspect the daemons of Slurm and of FLURM."""

import asyncio
import contextlib
import json
import re
import shlex
import subprocess
import time
from abc import ABC, abstractmethod
from pathlib import Path

import psutil

from bench.site_load.processes import SiteError, as_user, cpu_s, descendants_cpu_s, run, total_cpu_s, total_pss_mib
from bench.site_load.site import CONTROLLER_PORT, DBD_PORT, HTTP_PORT, Site

_CURL = "curl -sSf -o /dev/null"
_SERVICES = ("munged", "slurmdbd", "mariadbd")


class Side(ABC):
    """The daemons of one side. Measurements of "the controller" refer to the first one, which is made the leader."""

    accounting_port: int
    program_prefix = ""
    """The prefix that turns the name of a Slurm program into this side's own version of it."""

    def __init__(self, site: Site, directory: Path) -> None:
        self.site, self.directory, self.options = site, directory, site.options
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}

    @abstractmethod
    async def prepare(self) -> None:
        """Create the files and start the services that the controllers need."""

    @abstractmethod
    def controller_commands(self) -> dict[str, str]:
        """Return the command line of each controller, by host name."""

    @abstractmethod
    def http_queries(self) -> dict[str, str]:
        """Return the command lines of the HTTP queries that this side supports."""

    @abstractmethod
    async def scheduler_threads(self) -> list[int]:
        """Return the IDs of the controller threads that schedule jobs."""

    @abstractmethod
    async def install_clients(self) -> Path:
        """Return the directory with this side's own squeue and sbatch."""

    @property
    def pid(self) -> int:
        """The process ID of the controller."""
        return self.daemons["ctl1"].pid

    def spawn(self, name: str, command: str) -> subprocess.Popen[bytes]:
        """Start a daemon that logs to NAME.log."""
        with (self.directory / f"{name}.log").open("a") as log:
            self.daemons[name] = subprocess.Popen(shlex.split(command), stdout=log, stderr=log, start_new_session=True)
        return self.daemons[name]

    async def retry(self, command: str, interval_s: float = 0.1) -> str:
        """Run a command as root until it succeeds, and return its output."""
        deadline = time.monotonic() + (timeout_s := self.options.scale_timeout(60))
        while (outcome := await run(command, timeout_s, capture=True)).error:
            if time.monotonic() > deadline:
                raise SiteError(f"{command[:100]}: {outcome.error}")
            await asyncio.sleep(interval_s)
        return outcome.stdout

    async def last_backfill_s(self) -> int:
        """Return the Unix time of the last backfill cycle, or 0."""
        found = re.search(r"Last cycle when: .*\((\d+)\)", await self.retry("sdiag"))
        return int(found[1]) if found else 0

    async def wait_for_backfill(self, after_s: int) -> None:
        """Wait until sdiag shows a later backfill cycle, or raise SiteError."""
        deadline = time.monotonic() + (timeout_s := self.options.scale_timeout(120))
        while await self.last_backfill_s() <= after_s:
            if time.monotonic() > deadline:
                raise SiteError(f"waited {timeout_s:g} s for a backfill cycle")
            await asyncio.sleep(1)

    def write_slurm_config(self, sched_min_interval: int) -> None:
        """Write the files in /etc/slurm."""
        controllers = len(self.controller_commands())
        text = self.site.slurm_conf(self.directory, controllers, self.accounting_port, sched_min_interval)
        Path("/etc/slurm/slurm.conf").write_text(text)
        Path("/etc/slurm/topology.conf").write_text(self.site.topology_conf())
        Path("/etc/slurm/cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")

    async def start_controllers(self) -> None:
        """Start the controllers and wait until they answer a query."""
        for name, command in self.controller_commands().items():
            self.spawn(name, command)
        # Wait for the port first, because Slurm's clients sleep for a second after a refused connection.
        while self.daemons["ctl1"].poll() is None:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", CONTROLLER_PORT)
            except ConnectionRefusedError:
                await asyncio.sleep(0.02)
            else:
                writer.close()
                await self.retry("scontrol show partition debug")
                return
        raise SiteError(f"the controller exited: {(self.directory / 'ctl1.log').read_text()[-300:]}")

    def kill_controllers(self) -> None:
        """Kill all controllers and their children with SIGKILL."""
        for name in self.controller_commands():
            children = psutil.Process(self.daemons[name].pid).children(recursive=True)
            self.daemons[name].kill()
            self.daemons[name].wait()
            for child in children:
                with contextlib.suppress(psutil.NoSuchProcess):
                    child.kill()

    def controller_cpu_s(self) -> float:
        """Return the CPU time of the controller and all its descendants."""
        return descendants_cpu_s(self.pid) + cpu_s(self.pid)

    def controller_memory_mib(self) -> float:
        """Return the proportional set size of the controller and all its descendants."""
        controller = psutil.Process(self.pid)
        return total_pss_mib([controller, *controller.children(recursive=True)])

    def helpers_cpu_s(self) -> dict[str, float]:
        """Return the CPU time of the processes that work for the controller, by label."""
        services = (item for item in psutil.process_iter(["name"]) if item.info["name"] in _SERVICES)
        return {"controller's children": descendants_cpu_s(self.pid), "munged and database": total_cpu_s(services)}

    def node_processes(self) -> list[psutil.Process]:
        """Return the real node's daemon and its step daemons, which detach from it, without the jobs."""
        roots = [psutil.Process(self.daemons["node"].pid), *psutil.Process(1).children()]
        found = []
        for root in set(roots) - {psutil.Process()}:
            with contextlib.suppress(psutil.NoSuchProcess):
                found += [item for item in (root, *root.children(True)) if item.name() not in ("munged", "sleep")]
        return found


class Slurm(Side):
    """slurmctld with slurmdbd, MariaDB and slurmrestd."""

    accounting_port = DBD_PORT
    _REST_SOCKET = Path("/run/slurmrestd/socket")

    async def prepare(self) -> None:
        database = f"--no-defaults --user=root --datadir={self.directory}/db"
        await self.retry(f"mariadb-install-db {database} --skip-test-db")
        self.spawn("db", f"mariadbd {database} --socket=/run/db --skip-grant-tables --innodb-buffer-pool-size=512M")
        await self.retry("mariadb-admin --no-defaults --socket=/run/db ping")
        keys = f"""DbdHost=localhost DbdPort={DBD_PORT} SlurmUser=root CommitDelay=1
            StorageType=accounting_storage/mysql StorageHost=127.0.0.1 StorageUser=root"""
        (conf := Path("/etc/slurm/slurmdbd.conf")).write_text("\n".join(keys.split()) + "\n")
        conf.chmod(0o600)
        self.spawn("slurmdbd", "slurmdbd -D")
        await self.retry("sacctmgr -i add cluster site")
        self._REST_SOCKET.parent.mkdir()
        self._REST_SOCKET.parent.chmod(0o777)
        # slurmrestd does not run as root, and with local authentication it serves only its own user.
        self.spawn("slurmrestd", as_user(0, f"slurmrestd -a rest_auth/local -s v0.0.38 unix:{self._REST_SOCKET}"))

    def controller_commands(self) -> dict[str, str]:
        return {"ctl1": "slurmctld -D"}

    async def install_clients(self) -> Path:
        return Path("/usr/bin")

    def http_queries(self) -> dict[str, str]:
        return {"REST jobs": as_user(0, f"{_CURL} --unix-socket {self._REST_SOCKET} http://ctl1/slurm/v0.0.38/jobs")}

    async def scheduler_threads(self) -> list[int]:
        threads = {self.pid}  # The main thread runs the periodic scheduling pass.
        for task in Path(f"/proc/{self.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                if (task / "comm").read_text().strip() in ("bckfl", "sched", "sched_agent"):
                    threads.add(int(task.name))
        return list(threads)

    def helpers_cpu_s(self) -> dict[str, float]:
        return super().helpers_cpu_s() | {"slurmrestd": cpu_s(self.daemons["slurmrestd"].pid)}


class Flurm(Side):
    """One or more FLURM controllers, which also serve accounting, REST and metrics."""

    accounting_port = CONTROLLER_PORT

    def __init__(self, site: Site, directory: Path) -> None:
        super().__init__(site, directory)
        self.program_prefix = shlex.quote(str(self.options.flurm))
        self._hosts = [f"ctl{n}" for n in range(1, self.options.controllers + 1)]
        self._scheduler_threads: tuple[int, list[int]] = 0, []

    async def prepare(self) -> None:
        certificates = self.directory / "tls"
        if is_replicated := len(self._hosts) > 1:
            hosts = " ".join(self._hosts)
            await self.retry(f"{self.program_prefix} cert bootstrap --cluster site {certificates} {hosts}")
        for n, host in enumerate(self._hosts, 1):
            (state := self.directory / host).mkdir()
            if is_replicated:
                (certificates / host).rename(state / "tls")
            keys = {
                "slurm_conf": "/etc/slurm/slurm.conf", "controller_name": host, "state_dir": str(state),
                "slurmctld_host": f"127.0.0.{n}", "http_host": f"127.0.0.{n}", "http_port": HTTP_PORT,
            }  # fmt: skip
            lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
            (self.directory / f"{host}.toml").write_text("\n".join(["[flurm]", *lines, *self.options.toml, ""]))

    def controller_commands(self) -> dict[str, str]:
        return {host: self._command("foreground", host) for host in self._hosts}

    async def install_clients(self) -> Path:
        await self.retry(f"{self.program_prefix} install-links --clients {self.directory}/bin")
        return self.directory / "bin"

    def http_queries(self) -> dict[str, str]:
        return {
            "REST jobs": f"{_CURL} --unix-socket {self.directory}/ctl1/rest.sock http://localhost/slurm/v0.0.44/jobs",
            "metrics": f"{_CURL} http://127.0.0.1:{HTTP_PORT}/metrics",
        }

    async def scheduler_threads(self) -> list[int]:
        if self._scheduler_threads[0] != self.pid:  # Asking takes half a second.
            self._scheduler_threads = self.pid, await self._ask_for_scheduler_threads()
        return self._scheduler_threads[1]

    async def _ask_for_scheduler_threads(self) -> list[int]:
        threads, prefixes = "__import__('threading').enumerate()", ("flurm_sched", "flurm_queue")
        expression = f"[thread.native_id for thread in {threads} if thread.name.startswith({prefixes})]"
        output = await self.retry(f"{self._command('eval --timeout 60')} {shlex.quote(expression)}")
        return [int(thread) for thread in re.findall(r"\d+", output)]

    async def make_first_leader(self) -> None:
        """Transfer Raft leadership to the first controller."""
        await self.retry(self._command("cluster transfer-leadership ctl1"))

    async def raft_term(self) -> int:
        """Return the current Raft term, which each election increments."""
        return max(map(int, re.findall(r'"term":\s*(\d+)', await self.retry(self._command("cluster status --json")))))

    def _command(self, arguments: str, host: str = "ctl1") -> str:
        return f"{self.program_prefix} {arguments} --config {self.directory}/{host}.toml"
