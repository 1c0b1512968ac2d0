"""An isolated host for one test cluster, built from Linux namespaces.

A `Sandbox` is a process tree with its own mounts, host name, network and PIDs. The network has loopback and one address
on a veth pair, because Slurm's daemons do not start with loopback alone.

Inside, the host is always `ctl`. The users alice (1001) and bob (1002) have the homes `/mnt/alice` and `/mnt/bob`, and
the cluster's files are in `/mnt/cluster`. `/etc/slurm`, `/run` and `/dev/shm` are private, and a munged serves
`/run/munge`. Several clusters can therefore run on one host with the same paths and ports, and their output needs
little normalisation. `/tmp` and `/var/tmp` are shared with the host because the checkout may be there. A system-wide
FLURM installation on the host is hidden. All processes die on `close()` or when the creating process exits.

A Debian chroot with another Slurm release can be attached as `foreign_root`. Programs run in it see the same cluster
files. Requires root, util-linux, iproute2 and munge.
"""

import os
import select
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

USERS = {"root": 0, "alice": 1001, "bob": 1002}
CLUSTER_DIR = "/mnt/cluster"
MUNGE_KEY = f"{CLUSTER_DIR}/munge.key"
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"

_SETUP = r"""
set -e
hostname ctl
ip link set lo up
ip link add v0 type veth peer name v1 && ip link set v0 up && ip link set v1 up && ip address add 10.77.0.1/24 dev v0
others='^(alice|bob):|^[^:]*:[^:]*:(1001|1002):'  # this machine's own users may have these numbers
passwd=$(grep -vE "$others" /etc/passwd
    echo alice:x:1001:1001::/mnt/alice:/bin/sh; echo bob:x:1002:1002::/mnt/bob:/bin/sh)
group=$(grep -vE "$others" /etc/group; echo alice:x:1001:; echo bob:x:1002:)
mount -t tmpfs -o mode=755 tmpfs /mnt
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mkdir -p /run/munge /etc/slurm /mnt/etc /mnt/cluster /mnt/alice /mnt/bob /mnt/root
mount -t tmpfs -o mode=755 tmpfs /etc/slurm
for d in /etc /var/lib /var/log /var/spool; do [ ! -d $d/flurm ] || mount -t tmpfs -o mode=755 tmpfs $d/flurm; done
chown 1001:1001 /mnt/alice; chown 1002:1002 /mnt/bob
echo "$passwd" > /mnt/etc/passwd; echo "$group" > /mnt/etc/group
echo '127.0.0.1 ctl localhost n1 n2 n3 n4' > /mnt/etc/hosts
for f in passwd group hosts; do [ -e /etc/$f ] || touch /etc/$f; mount --bind /mnt/etc/$f /etc/$f; done
if [ -n "$1" ]; then
    mount -t proc proc "$1/proc"
    mount --rbind /dev "$1/dev"
    mkdir -p "$1/etc/slurm"
    for d in /mnt /run /etc/slurm; do mount --rbind $d "$1$d"; done
    for f in passwd group hosts; do touch "$1/etc/$f"; mount --bind /mnt/etc/$f "$1/etc/$f"; done
fi
dd if=/dev/urandom of=/mnt/cluster/munge.key bs=128 count=1 status=none
chmod 400 /mnt/cluster/munge.key
chmod 755 /run/munge
if [ -n "$2" ]; then
    munged --key-file=/mnt/cluster/munge.key --pid-file=/run/munge/munged.pid --log-file=/run/munge/munged.log \
        --seed-file=/run/munge/munged.seed
else
    rmdir /run/munge
    [ ! -d /etc/munge ] || mount -t tmpfs tmpfs /etc/munge
fi
echo ready
while :; do sleep infinity & wait $!; done
"""
_BIND_FOREIGN_CLIENTS = r"""
set -e
mkdir -p /run/foreign/usr; mount --bind "$0/usr" /run/foreign/usr
libraries=$(dirname /run/foreign/usr/lib/*/slurm-wlm)
mount --bind $libraries/slurm-wlm /usr/lib/*/slurm-wlm
for name in salloc sattach sbatch sbcast scancel scontrol sinfo squeue srun; do
    load="$(echo $libraries/ld-linux*) --library-path $libraries --argv0 $name"
    printf '#!/bin/sh\nexec %s /run/foreign/usr/bin/%s "$@"\n' "$load" $name > /run/foreign/$name
    chmod +x /run/foreign/$name; mount --bind /run/foreign/$name /usr/bin/$name
done
"""


@dataclass(frozen=True)
class CommandResult:
    """The output and exit status of a command. `exit` is 124 after a timeout."""

    stdout: str
    stderr: str
    exit: int


class Sandbox:
    """A context manager for a set of namespaces with a munged. If `munged` is false, MUNGE is absent."""

    def __init__(self, foreign_root: Path | None = None, *, munged: bool = True) -> None:
        self.foreign_root = foreign_root
        self._daemons: list[subprocess.Popen[bytes]] = []
        command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--uts", "--net", "--pid", "--fork"]
        command += ["--kill-child", "--mount-proc", "--propagation", "private", "bash", "-c", _SETUP, "sandbox"]
        self._holder = subprocess.Popen(
            [*command, str(foreign_root or ""), "munged" if munged else ""],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self._wait_until_ready()

    def __enter__(self) -> Sandbox:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all processes in the sandbox, which also discards its mounts and files."""
        self._holder.kill()
        self._holder.wait()
        for daemon in self._daemons:
            daemon.send_signal(signal.SIGCONT)  # nsenter stops itself when its child is stopped.
            daemon.wait()

    def argv(
        self,
        command: str | Sequence[str],
        user: str = "root",
        env: Mapping[str, str] | None = None,
        cwd: str | None = None,
        foreign: bool = False,
    ) -> list[str]:
        """Return the host command line that runs `command` in the sandbox as `user`.

        If `foreign` is true, the command runs in the attached chroot.
        """
        uid, root = USERS[user], str(self.foreign_root) if foreign else "/"
        variables = {
            "PATH": PATH,
            "HOME": f"/mnt/{user}",
            "USER": user,
            "LOGNAME": user,
            "SHELL": "/bin/sh",
            "TZ": "UTC",
        }
        if os.environ.get("FLURM_TEST_WARM") == "0":  # See tests/support/client/launchers.py.
            variables["FLURM_WARM"] = "0"
        variables |= env or {}
        inner = ["bash", "-c", command] if isinstance(command, str) else list(command)
        enter = ["nsenter", "--target", str(self._init_pid), "--mount", "--uts", "--net", "--pid"]
        switch_user = ["chroot", f"--userspec={uid}:{uid}", "--groups=", root]
        clean = ["env", "-i", "--default-signal"]  # Tests that a script started with & inherit an ignored SIGINT.
        clean += ["-C", cwd or f"/mnt/{user}", *(f"{k}={v}" for k, v in variables.items())]
        return [*enter, "--", *switch_user, *clean, *inner]

    def run(
        self,
        command: str | Sequence[str],
        user: str = "root",
        env: Mapping[str, str] | None = None,
        cwd: str | None = None,
        foreign: bool = False,
        timeout_s: int = 30,
    ) -> CommandResult:
        """Run a command to completion and return its result. A string is run by bash."""
        inner = ["bash", "-c", command] if isinstance(command, str) else list(command)
        bounded = ["timeout", "--kill-after=2", str(timeout_s), *inner]
        process = subprocess.run(
            self.argv(bounded, user, env, cwd, foreign), stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
        return CommandResult(
            process.stdout.decode(errors="replace"), process.stderr.decode(errors="replace"), process.returncode
        )

    def spawn(
        self,
        command: Sequence[str],
        log: str,
        user: str = "root",
        env: Mapping[str, str] | None = None,
        foreign: bool = False,
    ) -> subprocess.Popen[bytes]:
        """Start a foreground daemon as a child process, appending its output to the sandbox path `log`."""
        shell = f"exec {shlex.join(command)} >>{shlex.quote(log)} 2>&1"
        daemon = subprocess.Popen(
            self.argv(shell, user, env, CLUSTER_DIR, foreign), stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
        )
        self._daemons.append(daemon)
        return daemon

    def expose_paths(self, *paths: Path) -> None:
        """Make paths reachable for all sandbox users, even if they are in a private home directory.

        Everything else in such a directory is hidden, except for the attached chroot.
        """
        paths = (*paths, self.foreign_root) if self.foreign_root else paths
        private_dirs = {parent for path in paths for parent in path.parents if not parent.stat().st_mode & 0o001}
        for directory in sorted(private_dirs):
            names = {path.relative_to(directory).parts[0] for path in paths if path.is_relative_to(directory)}
            stash = f"mkdir -p /mnt/under; mount --rbind {directory} /mnt/under"
            hide = f"mount -t tmpfs -o mode=755 tmpfs {directory}"
            show = "".join(
                f"mkdir {directory}/{name}; mount --rbind /mnt/under/{name} {directory}/{name}; " for name in names
            )
            outcome = self.run(f"set -e; {stash}; {hide}; {show} umount -l /mnt/under")
            if outcome.exit:
                raise RuntimeError(f"{directory} cannot be opened: {outcome.stderr}")

    def use_foreign_clients(self) -> None:
        """Replace Slurm's commands with the chroot's throughout the sandbox, for example in flurmd's jobs."""
        outcome = self.run(["bash", "-c", _BIND_FOREIGN_CLIENTS, str(self.foreign_root)])
        if outcome.exit:
            raise RuntimeError(f"the clients of {self.foreign_root} cannot be borrowed: {outcome.stderr}")

    def host_path(self, path: str) -> Path:
        """Return the path through which the host reaches a file in the sandbox."""
        return Path(f"/proc/{self._init_pid}/root{path}")

    def write(self, path: str, text: str, user: str = "root", mode: int = 0o644) -> None:
        """Write a file in the sandbox, owned by `user`."""
        uid = USERS[user]
        target = self.host_path(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text)
        target.chmod(mode)
        os.chown(target, uid, uid)

    def read(self, path: str) -> str:
        """Return the content of a file in the sandbox, or "" if it does not exist."""
        target = self.host_path(path)
        return target.read_text(errors="replace") if target.exists() else ""

    def _wait_until_ready(self) -> None:
        assert self._holder.stdout is not None and self._holder.stderr is not None
        poller = select.poll()  # Late in a long run, descriptor numbers exceed select's limit.
        poller.register(self._holder.stdout, select.POLLIN)
        readable = poller.poll(30_000)
        line = self._holder.stdout.readline() if readable else b""
        if line.strip() != b"ready":
            self._holder.kill()
            raise RuntimeError(f"no sandbox: {self._holder.stderr.read().decode()}")
        children = Path(f"/proc/{self._holder.pid}/task/{self._holder.pid}/children").read_text().split()
        self._init_pid = int(children[0])
