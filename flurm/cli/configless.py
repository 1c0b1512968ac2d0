"""A site's configuration files from a controller that serves them (`SlurmctldParameters=enable_configless`)."""

from __future__ import annotations

import os
import time
from itertools import product
from pathlib import Path

from flurm import drafts
from flurm.cli.daemons.daemon import DaemonError
from flurm.config import Config, munge_key_path, signer_of
from flurm.config.auth import system_slurm_key
from flurm.config.records import bracketed
from flurm.net import rpc
from flurm.storage import trusted_paths
from protocol.auth import FrameSigner
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.errors import ProtocolError
from protocol.messages import ConfigRequest, ConfigResponse
from protocol.versions import Version

__all__ = ["ServedFiles", "fetch"]

PORT = 6817
PATIENCE_S = 60.0
"""How long a controller may take to be there, as in Slurm: at boot all machines of a site come up together."""
_POLL_S = 1.0
_VERSIONS = (Version.V24_11, Version.V24_05, Version.V23_11, Version.V23_02, Version.V22_05)


class ServedFiles:
    """The files of a daemon that has none of its own. Its controllers may all be others than at its start by the time
    that it reads them again, so it asks those that it was last told of, and takes what one of them sends."""

    def __init__(self, servers: str, directory: Path) -> None:
        """`servers` are asked first, and when no other controller answers: HOST[:PORT],..."""
        self._named, self._directory = servers, directory
        self._known: tuple[str, ...] = ()
        self._was_sent = False

    def take(self, sent: ConfigResponse) -> None:
        """A controller has sent its files: they are the ones that are read next. Raises DaemonError, OSError."""
        _write(sent, self._directory)
        self._was_sent = True

    def know(self, config: Config) -> None:
        """These controllers are asked next."""
        self._known = tuple(f"{each.host}:{each.port}" for each in config.all_controllers)

    def slurm_conf(self) -> Path:
        """The path of slurm.conf, with the newest files beside it. Raises DaemonError."""
        if self._was_sent:
            self._was_sent = False
            return self._directory / "slurm.conf"
        return fetch(",".join((*self._known, self._named)), self._directory)


def fetch(servers: str, directory: Path, *, patience_s: float = PATIENCE_S) -> Path:
    """Write the files of the first controller of `servers` that answers; returns the path of its slurm.conf.

    servers: HOST[:PORT],... Each file appears whole. Raises DaemonError where none serves them in time.
    """
    addresses = [_address(each) for each in servers.split(",")]
    deadline_s = time.monotonic() + patience_s
    while True:
        reasons = []
        for address in addresses:
            try:
                return _write(_ask(address), directory)
            except DaemonError as error:
                reasons.append(str(error))
        if time.monotonic() > deadline_s:
            raise DaemonError("cannot fetch the configuration from any controller: " + "; ".join(reasons))
        time.sleep(_POLL_S)


def _address(text: str) -> tuple[str, int]:
    has_port = text.count(":") == 1 or (text.startswith("[") and not text.endswith("]"))  # else an IPv6 address alone
    host, _, port = text.rpartition(":") if has_port else (text, "", "")
    if port and not port.isdecimal():
        raise DaemonError(f"expected HOST[:PORT] after --conf-server, found {text!r}")
    return host.strip("[]"), int(port or PORT)


def _ask(address: tuple[str, int]) -> ConfigResponse:
    """The files, asked for in the newest version that the controller speaks. Raises DaemonError."""
    where, problem = (
        f"{bracketed(address[0])}:{address[1]}",
        "the controller did not answer in any supported protocol version",
    )
    request = ConfigRequest(flags=ConfigRequestFlag.SLURMD)
    for signer, version in product(_signers(), _VERSIONS):
        try:
            answer = rpc.call(address, MessageType.REQUEST_CONFIG, request, version=version, signer=signer)
        except rpc.NoAnswer:
            continue
        except (rpc.Unreachable, ProtocolError) as error:
            raise DaemonError(f"{where}: {error}") from error
        if isinstance(answer.body, ConfigResponse):
            return answer.body
        problem = f"the controller replied {answer.body}; check that it has SlurmctldParameters=enable_configless"
    raise DaemonError(f"{where}: {problem}")


def _signers() -> list[FrameSigner]:
    """Nothing tells the cluster's AuthType yet, so each key of this machine is tried."""
    munge = Config(state_dir="/var/lib/flurm")
    if not os.access(key := system_slurm_key(), os.R_OK):
        return [signer_of(munge)]
    tokens = signer_of(Config(auth_type="slurm", slurm_key=key))
    return [tokens, signer_of(munge)] if os.access(munge_key_path(munge), os.R_OK) else [tokens]


def _write(answer: ConfigResponse, directory: Path) -> Path:
    os.close(trusted_paths.make_directory(directory))
    for each in answer.config_files or ():
        name = Path(each.file_name or "").name
        if name and each.exists:
            content = (each.file_content or "").encode("utf-8", "surrogateescape")
            drafts.put(directory / name, content, 0o755 if each.execute else 0o644)
    if not (directory / "slurm.conf").exists():
        raise DaemonError("the configuration files sent by the controller do not include slurm.conf")
    return directory / "slurm.conf"
