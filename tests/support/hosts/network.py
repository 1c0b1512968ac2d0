"""Freshly installed hosts on one private network, for tests of `flurm init` and `flurm join`.

Each host has its own network, mount, PID and UTS namespaces inside a `Sandbox`, and its own /etc, /run, /var/lib,
/var/log, /var/spool and /usr/local/bin. FLURM is installed, and so are Slurm's clients unless `has_slurm` is False.
There is no munged, no configuration and no DNS. The home directories of alice and bob are shared, as over NFS.

    with Network() as network:
        ctl1, node1 = network.add("ctl1"), network.add("node1")
        commands = ctl1.init()
        node1.check(commands.node)
        assert node1.check("srun hostname", "alice") == "node1\\n"
"""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from flurm.cli.slurm_programs import CLIENT_COMMANDS
from tests.support.slurm.hosts import add_bridge
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, PATH, USERS, CommandResult, Sandbox
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until

TIMEOUT_S = 240
PROGRAMS = Path(sys.executable).parent
HOST_USERS = USERS | {"carol": 1003, "dana": 1500}
"""carol exists only on the hosts of a `GpuLab`, and dana only on a laptop."""
needs_hosts = pytest.mark.skipif(skip_reason("22.05") is not None, reason=skip_reason("22.05") or "")

_BOOT = r"""
set -e
name=$1 disk=$2 hidden_commands=$3
hostname $name
if [ ! -d $disk ]; then
    mkdir -p $disk/{etc,var/{lib,log,spool},usr/{bin,local/bin}}
    for hidden in $hidden_commands; do mknod $disk/usr/bin/$hidden c 0 0; done
    cp /etc/passwd /etc/group $disk/etc
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' $name > $disk/etc/hosts
    printf '%s: files\n' passwd group hosts > $disk/etc/nsswitch.conf
    for hidden in flurm slurm munge; do mknod $disk/etc/$hidden c 0 0; done  # These are overlayfs whiteouts.
fi
for directory in /etc /usr/local/bin ${hidden_commands:+/usr/bin}; do
    mkdir -p $disk/work$directory
    mount -t overlay -o lowerdir=$directory,upperdir=$disk$directory,workdir=$disk/work$directory overlay $directory
done
for directory in /var/{lib,log,spool}; do mount --bind $disk$directory $directory; done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs -o ro tmpfs /sys/fs/cgroup
read -r pid _ < /proc/self/stat  # This is still the sandbox's /proc.
mount -t proc proc /proc
echo $pid > $disk.pid
while :; do sleep infinity & wait $!; done
"""


def patched(command: str, patch: str) -> str:
    """Return a `flurm` command that first executes the Python statements in `patch`."""
    script = f"{patch}\nfrom flurm.cli.main import main; raise SystemExit(main())"
    return f"python -X utf8 -c {shlex.quote(script)} {command.removeprefix('flurm ')}"


class JoinCommands(NamedTuple):
    """The two commands that `flurm init` prints."""

    node: str
    controller: str

    @classmethod
    def parse(cls, output: str) -> JoinCommands:
        """Extract the commands from the output of `flurm init`."""
        return cls(*re.findall(r"flurm join eyJ\S+", output))


class Host:
    """One host. Its files survive `power_off` and `boot`."""

    def __init__(self, sandbox: Sandbox, name: str, number: int, has_slurm: bool, programs: Path) -> None:
        self._hidden_commands, self.programs = "" if has_slurm else " ".join(CLIENT_COMMANDS), programs
        self.name, self.address = name, f"10.0.0.{number}"
        self._sandbox, self._number, self._disk = sandbox, number, f"{CLUSTER_DIR}/host{number}"
        self.boot()

    def boot(self) -> None:
        """Start the host and connect it to the network. It has no init system, so no daemon starts."""
        unshare = ["unshare", "--uts", "--mount", "--net", "--pid", "--fork"]
        holder = self._sandbox.spawn(
            [*unshare, "bash", "-c", _BOOT, "boot", self.name, self._disk, self._hidden_commands], f"{self._disk}.log"
        )
        wait_until(lambda: self._sandbox.read(f"{self._disk}.pid") or holder.poll() is not None, TIMEOUT_S)
        assert holder.poll() is None, self._sandbox.read(f"{self._disk}.log")
        self._holder, self._pid = holder, self._sandbox.read(f"{self._disk}.pid").strip()
        peer = f"peer name eth0 address 02:00:00:00:01:{self._number:02x} netns {self._pid}"
        self._sandbox.run(f"ip link add host{self._number} up master bridge type veth {peer}")
        self.check(f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up && ip link set lo up")

    def power_off(self) -> None:
        """Disconnect the host and kill all its processes, so that its peers get no reply at all."""
        self._sandbox.run(f"ip link delete host{self._number}; kill -KILL {self._pid}; rm {self._disk}.pid")
        self._holder.wait(TIMEOUT_S)

    def run(self, command: str, user: str = "root") -> CommandResult:
        """Run a shell command in the user's home directory."""
        return self._sandbox.run(self._argv(command, user), timeout_s=TIMEOUT_S)

    def check(self, command: str, user: str = "root") -> str:
        """Run a shell command that must succeed, and return its standard output."""
        result = self.run(command, user)
        assert result.exit == 0, f"{self.name}: {command[:100]}: exit {result.exit}\n{result.stdout}{result.stderr}"
        return result.stdout

    def spawn(self, command: str, log: str, user: str = "root") -> subprocess.Popen[bytes]:
        """Start a command, with its output in the host's file `log`."""
        return self._sandbox.spawn(self._argv(f"exec >{log} 2>&1; {command}", user), f"{self._disk}.log")

    def init(self, options: str = "", prefix: str = "") -> JoinCommands:
        """Run `flurm init` and return the commands that it prints."""
        return JoinCommands.parse(self.check(f"{prefix} flurm init {options}"))

    def path(self, path: str) -> Path:
        """Return the path through which the test reaches a file of the running host."""
        return self._sandbox.host_path(f"/proc/{self._pid}/root{path}")

    def log_tails(self) -> str:
        """Return the end of each daemon's log."""
        return self._sandbox.run(f"tail -v -n 12 {self._disk}/var/log/flurm/*.log").stdout

    def argv(self, command: str, user: str = "root") -> list[str]:
        """Return the command line with which a process outside the sandbox runs a shell command on this host."""
        return self._sandbox.argv(self._argv(command, user))

    def _argv(self, command: str, user: str) -> list[str]:
        uid, home = HOST_USERS[user], f"/mnt/{user}"
        return [
            "nsenter", "--target", self._pid, "--uts", "--mount", "--net", "--pid", f"--setuid={uid}",
            f"--setgid={uid}", "env", "-C", home, f"HOME={home}", f"USER={user}", f"LOGNAME={user}",
            f"PATH={self.programs}:/usr/local/bin:{PATH}", "bash", "-ec", command,
        ]  # fmt: skip


class Network:
    """A context manager for hosts on the network 10.0.0.0/24. It prints their logs when it ends."""

    def __init__(self, *visible: Path, has_slurm: bool = True, programs: Path = PROGRAMS) -> None:
        """Create the network. All users can reach the paths in `visible`. Hosts run the FLURM in `programs`."""
        self.hosts: list[Host] = []
        self._has_slurm, self._programs = has_slurm, programs
        self.sandbox = Sandbox(munged=False)
        self.sandbox.expose_paths(ROOT, Path(sys.prefix), Path(sys.base_prefix), *visible)
        add_bridge(self.sandbox, "10.0.0.254")

    def __enter__(self) -> Network:
        return self

    def __exit__(self, *_: object) -> None:
        with self.sandbox:
            for host in self.hosts:
                print(host.name, host.log_tails())

    def add(self, name: str) -> Host:
        """Boot a new host with the next address, starting at 10.0.0.1."""
        self.hosts.append(Host(self.sandbox, name, len(self.hosts) + 1, self._has_slurm, self._programs))
        return self.hosts[-1]
