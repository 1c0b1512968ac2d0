"""A two-node FLURM or Slurm cluster in a sandbox, with Debian's sshd on loopback acting as that of n1.

/etc/pam.d and the PAM module directory are private mounts, and sshd has its own configuration and keys.
"""

import os
import re
import sys
import time
from pathlib import Path

from tests.support.pam_adopt.ssh_packages import ensure_unpacked
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, USERS, CommandResult, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf

NODES = ("n1", "n2")
_PYTHON_PATHS = (
    Path(__file__).parents[3] / "flurm",
    PROGRAMS / "flurm",
    Path(os.__file__),
    Path(sys.executable).resolve(),
)
_NODES_CONF = """\
NodeName=DEFAULT CPUs=4 RealMemory=1000
NodeName=n1 NodeHostname=ctl NodeAddr=127.0.0.1 Port=6818
NodeName=n2 NodeHostname=n2 NodeAddr=127.0.0.1 Port=17002
PartitionName=debug Nodes=n[1-2] Default=YES DefaultTime=10
JobAcctGatherType=jobacct_gather/linux
"""
_PREPARE = r"""
set -e
root=$0; mkdir -p /mnt/ssh /mnt/modules /mnt/keys /run/sshd; mount --bind "$1" /mnt/ssh
[ -z "$root" ] || mount --bind /mnt/ssh $root/mnt/ssh
modules=$(echo $root/usr/lib/*/security)
cp -r $modules/* $(find /mnt/ssh/ -name 'pam_slurm*.so') /mnt/modules; mount --bind /mnt/modules $modules
for each in $root/etc/pam.d /etc/munge; do mount -t tmpfs -o mode=755 tmpfs $each; done
grep -q ^sshd: /etc/passwd || echo sshd:x:990:65534::/run/sshd:/bin/false >> /mnt/etc/passwd
echo "$(sed 's,^root:.*,root:x:0:0::/mnt/root:/bin/sh,' /etc/passwd)" > /mnt/etc/passwd
"""
_RUN_UNPACKED = """#!/bin/sh
own=$(echo /mnt/ssh/usr/lib/*-linux-*); roots=$(dirname /run/foreign/usr/lib/*/slurm-wlm)
[ ! -d "$roots" ] || exec $roots/ld-linux* --library-path $own:$roots "$@"  # in a job of flurmd, outside the root
LD_LIBRARY_PATH=$own exec "$@"
"""
_SSH = """#!/bin/sh
exec /run/unpacked /mnt/ssh/usr/bin/ssh -F none -i /mnt/keys/$(id -un) -o BatchMode=yes \
    -o UserKnownHostsFile=/mnt/keys/known -o KexAlgorithms=ecdh-sha2-nistp256 "$@"
"""
_SSHD_CONFIG = """\
ListenAddress 127.0.0.1
HostKey /mnt/keys/host
AuthorizedKeysFile /mnt/keys/%u.pub
PidFile none
UsePAM yes
"""
_NEWER_SSHD_CONFIG = """\
SshdSessionPath /mnt/ssh/usr/lib/openssh/sshd-session
SshdAuthPath /mnt/ssh/usr/lib/openssh/sshd-auth
# else it shuts an address out after a few refusals in a row
PerSourcePenalties no
"""


class SshCluster:
    """A context manager for a cluster with sshd, which is running when the constructor returns.

    `conf` holds extra slurm.conf lines. Use `/run/ssh n1` to log in.
    """

    def __init__(self, release: str, *conf: str, flurm: bool = True, nodes: tuple[str, ...] = NODES) -> None:
        self.release, self.foreign = release, release != "22.05"
        self.root = chroots.BY_RELEASE[release].ensure() if self.foreign else None
        self.sandbox = Sandbox(self.root)
        try:
            self._start_sshd()
            self.sandbox.expose_paths(*_PYTHON_PATHS)
            self.start(
                re.sub(r"(?m)^(Node|Partition)Name=.*\n", "", slurm_conf(extra_lines=conf)) + _NODES_CONF, flurm, nodes
            )
            self.wait_for_output(f"sinfo -h -n {','.join(nodes)} -o %T", "idle")
        except BaseException:
            self.sandbox.close()
            raise

    def __enter__(self) -> SshCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def set_pam_rules(self, lines: str) -> None:
        """Set sshd's PAM `account` lines, after a pam_permit line that stands in for the system's rules."""
        defaults = "".join(f"{kind} required pam_permit.so\n" for kind in ("auth", "session", "account"))
        self.sandbox.write(f"{self.root or ''}/etc/pam.d/sshd", f"{defaults}{lines}\n")

    def run(self, command: str, user: str = "root") -> CommandResult:
        """Run a shell command with the release's Slurm programs and return its result."""
        return self.sandbox.run(command, user, foreign=self.foreign, timeout_s=90)

    def check_output(self, command: str, user: str = "root") -> str:
        """Run a command, assert that it succeeds and return its stripped stdout."""
        result = self.run(command, user)
        assert result.exit == 0, (command, result, self.logs())
        return result.stdout.strip()

    def run_flurm(self, command: str, user: str = "root") -> CommandResult:
        """Run a `flurm` subcommand and return its result."""
        return self.sandbox.run(f"{PROGRAMS}/flurm {command}", user, timeout_s=90)

    def wait_for_output(self, command: str, expected: str, user: str = "root") -> None:
        """Repeat a command until its stripped stdout equals `expected`."""
        deadline_s = time.monotonic() + 60
        while (result := self.run(command, user)).stdout.strip() != expected:
            assert time.monotonic() < deadline_s, (command, result, self.logs())
            time.sleep(0.3)

    def logs(self) -> str:
        return self.sandbox.run(f"tail -n 15 {CLUSTER_DIR}/*.out.log").stdout

    def start(self, text: str, flurm: bool, nodes: tuple[str, ...]) -> None:
        """Start FLURM's or Slurm's daemons with `text` as slurm.conf."""
        if flurm:
            start_flurm(self.sandbox, text, nodes=nodes)
            if self.foreign:
                self.sandbox.use_foreign_clients()
            return
        self.sandbox.write("/etc/slurm/slurm.conf", text)
        self.sandbox.run(f"mkdir {CLUSTER_DIR}/state")
        self.sandbox.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
        self.wait_for_output("scontrol ping | grep -o UP", "UP")
        for node in nodes:
            start_real_slurmd(self.sandbox, node, text, self.foreign)

    def _start_sshd(self) -> None:
        result = self.sandbox.run(["bash", "-c", _PREPARE, str(self.root or ""), str(ensure_unpacked(self.release))])
        assert result.exit == 0, result
        self.sandbox.write("/run/unpacked", _RUN_UNPACKED, mode=0o755)
        self.sandbox.write("/run/ssh", _SSH, mode=0o755)
        for name in ("host", *USERS):
            self.check_output(f"/run/unpacked /mnt/ssh/usr/bin/ssh-keygen -q -t ed25519 -N '' -f /mnt/keys/{name}")
        self.check_output("cd /mnt/keys; chown alice alice; chown bob bob; echo n1,localhost $(cat host.pub) > known")
        self.sandbox.write("/mnt/keys/sshd_config", _SSHD_CONFIG + _NEWER_SSHD_CONFIG * self.foreign)
        sshd = ["/run/unpacked", "/mnt/ssh/usr/sbin/sshd", "-De", "-f", "/mnt/keys/sshd_config"]
        self.sandbox.spawn(sshd, f"{CLUSTER_DIR}/sshd.out.log", foreign=self.foreign)
        self.wait_for_output(f"grep -o listening {CLUSTER_DIR}/sshd.out.log", "listening")
