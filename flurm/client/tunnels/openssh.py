"""The files and settings with which OpenSSH's client reaches a job.

Each tunnel carries the user's public key to the job and the job's host key back. The proxy records that key before it
passes on the server's first byte, so ssh finds it without a prompt.
"""

import asyncio
import contextlib
import fcntl
import os
import re
import shlex
import sys
import tempfile
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from flurm.client import formatting
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.login_selection import LOCAL, logins_directory
from flurm.client.tunnels.websocket import open_tunnel
from flurm.net.gateway_client import GatewayClient
from flurm.util.atomic_write import replace_file
from protocol import tunnels

DOMAIN = "flurm"
"""The default end of a job's host name, as in 12.flurm."""
HOST_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,199}")
MAX_KNOWN_HOSTS = 200


def _directory() -> Path:
    return Path(logins_directory()).with_name("ssh")


def load_public_key() -> str:
    """Return the public half of the user's key for jobs, which is created on first use. Raises CommandError."""
    path = _directory() / "id_ed25519"
    try:
        if not path.exists():
            _create_key(path)
        key = serialization.load_ssh_private_key(path.read_bytes(), None).public_key()
    except OSError as error:
        raise CommandError(f"cannot use the SSH key {path}: {error.strerror}") from error
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CommandError(f"{path} is not an unencrypted SSH key; delete it to get a new one") from error
    return key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()


def _create_key(path: Path) -> None:
    """Create a key. Of several commands that do so at once, the first wins."""
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    encoding = serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption()
    with tempfile.NamedTemporaryFile(dir=path.parent) as file, contextlib.suppress(FileExistsError):
        file.write(Ed25519PrivateKey.generate().private_bytes(*encoding))
        file.flush()
        os.link(file.name, path)


def record_host_key(host: str, key: str) -> None:
    """Add a job's host key to the known hosts, and drop the oldest. Raises CommandError."""
    if not tunnels.PUBLIC_KEY.fullmatch(key):
        raise CommandError("the job sent no valid host key")
    path, line = _directory() / "known_hosts", f"{host.lower()} {key}"
    try:
        with path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            lines = path.read_text("ascii", "ignore").splitlines() if path.exists() else []
            if line not in lines:
                replace_file(path, "\n".join([*lines, line, ""][-MAX_KNOWN_HOSTS - 1 :]).encode())
    except OSError as error:
        raise CommandError(f"cannot record the job's host key in {path}: {error.strerror}") from error


def client_options(controller: ControllerClient) -> dict[str, str]:
    """Return the settings of ssh_config(5) for the jobs of this cluster. They need no PATH or other variable."""
    variables = {name: os.environ[name] for name in ("FLURM_CONF", "SLURM_CONF") if os.environ.get(name)}
    variables = {name: str(Path(value).absolute()) for name, value in variables.items()}
    variables["XDG_CONFIG_HOME"] = str(_directory().parents[1])
    variables["FLURM_CLUSTER"] = controller.session.login.name if controller.session else LOCAL
    proxy = ["/usr/bin/env", *map("=".join, variables.items()), sys.executable, "-P", "-m", "flurm.cli.main"]
    return {
        "User": controller.session.login.account.user if controller.session else formatting.user_name(controller.uid),
        "ProxyCommand": f"{shlex.join(proxy).replace('%', '%%')} ssh --stdio '%h'",
        "IdentityFile": _quote(_directory() / "id_ed25519"),
        "IdentitiesOnly": "yes",
        "UserKnownHostsFile": _quote(_directory() / "known_hosts"),
        "StrictHostKeyChecking": "yes",
        "UpdateHostKeys": "no",
        "CheckHostIP": "no",
        "Port": "22",  # Any other would be part of the name in known_hosts.
        "ServerAliveInterval": "30",
    }


def _quote(path: Path) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", str(path)).replace("%", "%%") + '"'


async def proxy_stdio(gateway: GatewayClient, job_id: int, host: str) -> None:
    """Connect stdin and stdout to a job's sshd, as ssh's ProxyCommand. Raises CommandError."""
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(tunnels.CHUNK_BYTES)
    try:
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(os.dup(0), "rb"))
        transport, protocol = await loop.connect_write_pipe(
            lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader()), os.fdopen(os.dup(1), "wb")
        )
    except ValueError as error:
        raise CommandError("--stdio needs pipes for its input and output; see `flurm ssh-config`") from error
    with Path(os.devnull).open("wb") as null:  # ssh sees the end of the stream only when no descriptor is left.
        os.dup2(null.fileno(), 1)
    async with open_tunnel(gateway, job_id, tunnels.SSH, load_public_key()) as tunnel:
        record_host_key(host, tunnel.greeting.get("host_key", ""))
        if not await tunnel.relay(reader, asyncio.StreamWriter(transport, protocol, None, loop)):
            raise CommandError(f"the tunnel to job {job_id} was closed; connect again if the job still runs")
