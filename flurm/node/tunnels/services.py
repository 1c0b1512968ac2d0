"""The services that a tunnel can reach. Each keeps its files in the step's scratch directory, which has mode 0700."""

import contextlib
import json
import os
import shlex
import socket
import subprocess
import time
from pathlib import Path

from flurm.node.tunnels import locked_password, sshd
from flurm.node.tunnels.launch import python_command
from flurm.node.tunnels.session import SESSION_FILE, Session, exec_in_job
from flurm.util.atomic_write import replace_file
from protocol.tunnels import PUBLIC_KEY, START_TIMEOUT_S

_NOT_FOUND = "flurm: Jupyter was not found"
_JUPYTER_COMMAND = f"""
for program in jupyter-lab jupyter-notebook; do
    command -v $program >/dev/null && exec $program --no-browser --allow-root --ServerApp.sock={{socket}}
done
echo {_NOT_FOUND}
"""
_SSHD_OPTIONS = (
    "AuthenticationMethods=publickey", "UsePAM=no", "PidFile=none", "PrintMotd=no", "PrintLastLog=no", "UseDNS=no",
    "StrictModes=no",  # It would refuse a directory below /tmp.
)  # fmt: skip


class ServiceError(Exception):
    """A service is unavailable. The user sees the message."""


class Sshd:
    """The settings with which each tunnel runs its own sshd in inetd mode."""

    def __init__(self, directory: Path, session: Session, node: str) -> None:
        """Create nothing until a tunnel needs it."""
        self._directory, self._session, self._node = directory, session, node

    def prepare(self, client_key: str) -> tuple[list[str], str]:
        """Return the sshd command that admits one key, and the public host key. Raises ServiceError or OSError."""
        program, keygen = sshd.find_program(), sshd.find_program("ssh-keygen")
        if program is None or keygen is None:
            raise ServiceError(f"node {self._node} has no sshd; ask its administrator to {sshd.INSTALL_ADVICE}")
        if not PUBLIC_KEY.fullmatch(client_key):
            raise ServiceError("the request has no Ed25519 public key")
        host_key = self._directory / "host_key"
        authorized = self._directory / f"authorized-{client_key[-24:].encode().hex()}"
        replace_file(authorized, f"{client_key}\n".encode())
        replace_file(self._directory / SESSION_FILE, json.dumps(self._session).encode())
        options = (
            *_SSHD_OPTIONS,
            f"AuthorizedKeysFile={authorized}",
            f"Subsystem=sftp {sshd.find_sftp_server(program) or 'sftp-server'}",
            f"ForceCommand=exec {shlex.join(python_command('session', str(self._directory)))}",
        )
        command = [program, "-f", os.devnull, "-h", str(host_key), *(f"-o{option}" for option in options)]
        if os.getuid() == 0:  # Root's sshd needs the directory that its service would create.
            with contextlib.suppress(OSError):
                Path("/run/sshd").mkdir(0o755, exist_ok=True)
        if not host_key.exists():
            self._run([keygen, "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(host_key)])
        self._run([*command, "-t"])
        public_key = host_key.with_suffix(".pub").read_text().strip()
        return [*command, "-i", "-E", str(self._directory / "sshd.log")], public_key

    def admit_locked_account(self) -> None:
        """Prepare the process that is to become sshd for an account whose password is locked. Raises ServiceError."""
        try:
            if locked_password.is_locked():
                locked_password.hide_lock(self._directory)
        except OSError as error:
            raise ServiceError(
                f"sshd refuses your account on node {self._node}, because its password is locked in /etc/shadow; "
                "`usermod -p '*' USER` there lifts the lock without allowing a password"
            ) from error

    def _run(self, command: list[str]) -> None:
        result = subprocess.run(command, env={}, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if result.returncode:
            text = result.stderr.decode(errors="replace").strip()[-500:]
            raise ServiceError(f"{command[0]} failed on node {self._node}: {text}")


class Jupyter:
    """The job's Jupyter server. It listens on a Unix socket, which other users of the node cannot reach."""

    def __init__(self, directory: Path, session: Session, node: str) -> None:
        """Choose the token, without starting Jupyter."""
        self._session, self._node = session, node
        self._socket, self._log = directory / "jupyter.sock", directory / "jupyter.log"
        self.token = os.urandom(24).hex()
        self.pid = 0
        """The Jupyter server's PID, which the tunnel server resets to 0 when it reaps the process."""

    def start(self) -> None:
        """Start Jupyter unless it runs. Raises OSError."""
        if self.pid:
            return
        self._socket.unlink(missing_ok=True)
        with self._log.open("wb") as log:
            self.pid = os.fork()
            if self.pid:
                return
            try:
                os.dup2(log.fileno(), 1)
                os.dup2(log.fileno(), 2)
                command = _JUPYTER_COMMAND.format(socket=shlex.quote(str(self._socket)))
                exec_in_job(self._session, command, {"JUPYTER_TOKEN": self.token}, "/bin/sh")
            except OSError as error:
                os.write(2, f"{error}\n".encode(errors="replace"))
            finally:
                os._exit(1)

    def connect(self) -> socket.socket:
        """Wait until Jupyter listens, and connect to it. Raises ServiceError."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline_s:
            with socket.socket(socket.AF_UNIX) as connection:
                if not connection.connect_ex(str(self._socket)):
                    return connection.dup()
            try:
                os.kill(self.pid, 0)
            except ProcessLookupError:
                raise ServiceError(self._describe_exit()) from None
            time.sleep(0.1)
        raise ServiceError(f"Jupyter is still starting on node {self._node}; its log is {self._log}")

    def _describe_exit(self) -> str:
        text = self._log.read_text(errors="replace").strip()
        if text.endswith(_NOT_FOUND):
            return (
                f"neither jupyter-lab nor jupyter-notebook is in the job's PATH on node {self._node}; "
                "install Jupyter there, for example with `pip install jupyterlab`"
            )
        return f"Jupyter has exited on node {self._node}. Its log ends with:\n{text[-1500:]}"


def connect_to_port(port: int, node: str) -> socket.socket:
    """Connect to a port on the loopback interface. Raises ServiceError."""
    for host in ("127.0.0.1", "::1"):
        with contextlib.suppress(OSError):
            connection = socket.create_connection((host, port), 10)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection
    raise ServiceError(f"nothing listens on localhost:{port} of node {node}")
