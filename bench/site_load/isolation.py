"""Private mount, host name, network and PID namespaces for one side of the benchmark.

The site's users, addresses, MUNGE key and configuration exist only there. When the first process of the PID namespace
exits, the kernel kills all the daemons.
"""

import contextlib
import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil

from bench.site_load.options import SIDES, Options
from bench.site_load.site import FIRST_UID, USERS_GID

_INIT_NAME = "site-load"
_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_SETUP_SCRIPT = """
    hostname ctl1; ip link set lo up
    # Slurm's daemons do not start on a host that has only a loopback address.
    ip link add v0 type veth peer name v1; ip link set v0 up; ip link set v1 up; ip address add 10.77.0.1/24 dev v0
    for d in /run /etc/slurm /etc/munge /etc/flurm; do [ ! -d $d ] || mount -t tmpfs -o mode=755 tmpfs $d; done
    for f in passwd group hosts; do mount --bind $f /etc/$f; done
    mkdir /run/munge state spool; head -c 128 /dev/urandom > /etc/munge/munge.key; chmod 400 /etc/munge/munge.key
    munged --num-threads=10 --log-file=/run/munge/log --seed-file=/run/munge/seed
"""


def missing_requirements(sides: Sequence[str] = SIDES) -> list[str]:
    """Return what this host lacks for running the given sides."""
    programs = ["sbatch", "munged", "curl", "ip", "pgrep", "setpriv", "unshare"]
    if "slurmctld" in sides:
        programs += ["slurmctld", "slurmd", "slurmdbd", "slurmrestd", "mariadbd"]
    return [name for name in programs if not shutil.which(name, path=_PATH)] + ["root"] * (os.geteuid() != 0)


def run_isolated(side: str, directory: Path, options: Options) -> None:
    """Run the phases of one side in new namespaces. The driver saves its results in `directory`."""
    unshare = ["unshare", "--mount", "--uts", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    init = ["bash", "-c", 'ulimit -n hard; "$@"; exit', _INIT_NAME]  # The shell stays to reap orphans.
    subprocess.run(
        ["setpriv", "--pdeathsig", "KILL", *unshare, *init, sys.executable, "-m", "bench.site_load.runner"],
        input=pickle.dumps((side, directory, options)),
        cwd=Path(__file__).parents[2],
        env={"PATH": _PATH},
        start_new_session=True,
    )


def set_up_namespaces() -> tuple[str, Path, Options]:
    """Create the site's users and network, start munged, and return the arguments of `run_isolated`."""
    _require_namespaces()
    side, directory, options = pickle.load(sys.stdin.buffer)
    os.chdir(directory)
    users = "".join(f"u{n}:x:{FIRST_UID + n}:{USERS_GID}::/:/bin/sh\n" for n in range(options.users))
    Path("passwd").write_text("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n" + users)
    Path("group").write_text(f"root:x:0:\nnogroup:x:65534:\nusers:x:{USERS_GID}:\n")
    Path("hosts").write_text("127.0.0.1 ctl1 localhost\n" + "".join(f"127.0.0.{n} ctl{n}\n" for n in range(2, 6)))
    subprocess.run(["sh", "-ec", _SETUP_SCRIPT], check=True)
    return side, directory, options


@contextlib.contextmanager
def without_delayed_acks() -> Iterator[None]:
    """Turn off delayed TCP acknowledgements in the site's network. They add 40 ms to each RPC of sacctmgr."""
    _require_namespaces()
    command = "ip route change local 127.0.0.1 dev lo table local proto kernel scope host src 127.0.0.1 quickack"
    subprocess.run([*command.split(), "1"], check=True)
    try:
        yield
    finally:
        subprocess.run([*command.split(), "0"], check=True)


def _require_namespaces() -> None:
    if psutil.Process(1).cmdline()[3:4] != [_INIT_NAME]:
        sys.exit("site_load: not in the benchmark's namespaces; run python -m bench.site_load")
