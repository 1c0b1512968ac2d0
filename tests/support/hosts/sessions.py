"""Programs and helpers for the tests of `flurm ssh`, `flurm forward` and `flurm dev` on the hosts of a `Network`."""

import contextlib
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.conda import ensure_conda_env
from tests.support.hosts.network import TIMEOUT_S, Host
from tests.support.pam_adopt.ssh_packages import ensure_unpacked
from tests.support.waiting import poll

needs_ssh = pytest.mark.skipif(not all(map(shutil.which, ("ssh", "rsync"))), reason="needs ssh and rsync")
_RUN_CELL = """
import json, sys, urllib.request
from websockets.sync.client import connect
base, token = sys.argv[1].split("/?token=")
headers = {"Authorization": f"token {token}"}
assert b"JupyterLab" in urllib.request.urlopen(urllib.request.Request(f"{base}/lab", None, headers)).read()
kernel = json.load(urllib.request.urlopen(urllib.request.Request(f"{base}/api/kernels", b"{}", headers)))["id"]
with connect(f"ws{base[4:]}/api/kernels/{kernel}/channels?token={token}", open_timeout=100) as channels:
    header = {"msg_id": "1", "msg_type": "execute_request", "session": "1", "username": "", "version": "5.3"}
    content = {"code": sys.argv[2], "silent": False}
    channels.send(json.dumps(dict(header=header, parent_header={}, metadata={}, content=content, channel="shell")))
    while (message := json.loads(channels.recv(100)))["msg_type"] != "stream":
        pass
print(message["content"]["text"], end="")
"""


def find_jupyter() -> Path:
    """Return a conda environment with JupyterLab."""
    return ensure_conda_env("jupyterlab")


def find_openssh() -> Path:
    """Return a root directory with OpenSSH's server."""
    return Path("/") if Path("/usr/sbin/sshd").exists() else ensure_unpacked("22.05")


def show_openssh(openssh: Path) -> str:
    """Return the command that lets a host find an sshd that is only unpacked."""
    link = f"mount -t tmpfs tmpfs /usr/local/sbin; ln -s {openssh}/usr/sbin/sshd /usr/local/sbin"
    account = "grep -q ^sshd: /etc/passwd || echo sshd:x:999:999::/:/bin/false >> /etc/passwd"
    return "true" if openssh == Path("/") else f"{link}; {account}"


def install_programs(node: Host, openssh: Path, jupyter: Path | None = None) -> None:
    """Give a node sshd, and alice's logins there a PATH with Python and Jupyter. The network must show the paths."""
    node.check(show_openssh(openssh))
    directories = [Path(sys.executable).parent, *([jupyter / "bin"] if jupyter else [])]
    node.check(f"echo 'PATH={os.pathsep.join(map(str, directories))}:$PATH' > .profile", "alice")


def run_notebook_cell(host: Host, user: str, url: str, code: str) -> str:
    """Open JupyterLab, run code in a new kernel, and return what it prints first."""
    host.path("/run/cell.py").write_text(_RUN_CELL)
    return host.check(f"python /run/cell.py '{url}' '{code}'", user)


class Background:
    """A command that runs while the test continues."""

    def __init__(self, host: Host, user: str, command: str) -> None:
        self._host, self._path = host, f"/dev/shm/{os.urandom(6).hex()}"
        self.process = host.spawn(f"echo $$ > {self._path}.pid; {command}", self._path, user)

    @property
    def output(self) -> str:
        """Its stdout and stderr so far."""
        return path.read_text() if (path := self._host.path(self._path)).exists() else ""

    def wait_for(self, pattern: str) -> str:
        """Wait until the output matches, and return the match."""
        poll(lambda: self.process.poll() is not None or re.search(pattern, self.output), TIMEOUT_S / 2)
        match = re.search(pattern, self.output)
        assert match, self.output
        return match[0]

    def signal(self, name: str) -> None:
        """Send a signal, unless the command has ended."""
        if self.process.poll() is None:
            self._host.run(f"kill -{name} $(cat {self._path}.pid)")


@contextlib.contextmanager
def in_background(host: Host, user: str, command: str) -> Iterator[Background]:
    """Run a shell command, whose last part starts with `exec`, and kill it afterwards."""
    background = Background(host, user, command)
    try:
        yield background
    finally:
        background.signal("KILL")
        background.process.wait(TIMEOUT_S)
