"""The configuration of a command on a host that has none, fetched from the controllers that DNS names."""

import os
from pathlib import Path
from urllib.parse import quote

from flurm.client.errors import NotConfiguredError
from flurm.client.munge_socket import MungeSocketSigner
from flurm.config.errors import ConfigError
from flurm.config.load import load
from flurm.config.munge_key import SYSTEM_SOCKET
from flurm.config.records import Config
from flurm.config.roles import ConfigRole
from flurm.net import dns_srv, rpc
from flurm.util.atomic_write import replace_file
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.messages.config import ConfigRequest, ConfigResponse
from protocol.versions import Version

MAX_RESPONSE_BYTES = 64 << 20
CONNECT_TIMEOUT_S = 2.0


def fetch_config(state_dir: str) -> Config | None:
    """Download the files beside the user's `state_dir` and load them. Return None if DNS has no record.

    Raises ConfigError if there is a record but no controller supplies a valid configuration.
    """
    failures = []
    for host, port in dns_srv.find_controllers():
        # A home directory may be shared by several clusters.
        directory = Path(f"{state_dir}-configless", quote(f"{host}_{port}", safe=""))
        try:
            _store(_request((host, port)), directory)
        except (rpc.UnreachableError, ProtocolError, NotConfiguredError, OSError) as error:
            failures.append(str(error))
            continue
        overrides = {"slurm_conf": str(directory / "slurm.conf"), "munge_socket": SYSTEM_SOCKET, "http_port": 0}
        return load(None, overrides=overrides, role=ConfigRole.COMMAND)
    if failures:
        raise ConfigError(f"cannot fetch the configuration: {'; '.join(failures)}", file=f"DNS SRV {dns_srv.SERVICE}")
    return None


def _request(address: tuple[str, int]) -> ConfigResponse:
    """Request the clients' files. Every supported slurmctld accepts one of these protocol versions."""
    signer = MungeSocketSigner.from_socket(SYSTEM_SOCKET, os.getuid(), os.getgid())
    for version in (Version.V24_11, Version.V23_02, Version.V22_05):
        try:
            body = rpc.call(
                address, MessageType.REQUEST_CONFIG, ConfigRequest(), version=version, signer=signer,
                connect_s=CONNECT_TIMEOUT_S, limit=MAX_RESPONSE_BYTES,
            ).body  # fmt: skip
        except rpc.NoResponseError:
            continue
        if isinstance(body, ConfigResponse):
            return body
    raise rpc.UnreachableError(
        f"{address[0]}:{address[1]} refused; check the MUNGE key and SlurmctldParameters=enable_configless"
    )


def _store(response: ConfigResponse, directory: Path) -> None:
    directory.mkdir(0o700, parents=True, exist_ok=True)
    for file in response.config_files or ():
        path = directory / Path(file.file_name or "").name
        if file.exists:
            replace_file(path, (file.file_content or "").encode(errors="surrogateescape"))
        else:
            path.unlink(missing_ok=True)
