"""Fetching of configuration files from a controller (`SlurmctldParameters=enable_configless`)."""

import os
import re
import time
from itertools import product
from pathlib import Path

from flurm.cli.daemons.daemon import DaemonError
from flurm.config import Config, create_signer, munge_key_path
from flurm.config.auth import system_slurm_key_path
from flurm.config.records import bracket_ipv6
from flurm.net import dns_srv, rpc
from flurm.portable import trusted_paths
from flurm.util import atomic_write
from protocol.auth import FrameSigner
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.errors import ProtocolError
from protocol.messages import ConfigRequest, ConfigResponse
from protocol.versions import Version

CONFIGLESS_DIR = Path("/run/slurm/conf")
"""The directory in which Slurm's commands look for the files that a configless slurmd received."""
DEFAULT_PORT = 6817
TIMEOUT_S = 60.0
"""How long to wait for a controller. Slurm waits too, because all hosts of a site may boot together."""
_RETRY_DELAY_S = 1.0
_MAX_PORT = 65535
_VERSIONS = (Version.V24_11, Version.V24_05, Version.V23_11, Version.V23_02, Version.V22_05)


class ConfiglessCache:
    """A configless daemon's local copy of the configuration files.

    All controllers may have been replaced since the daemon started. A reload therefore uses files that a controller has
    pushed, or fetches them from the most recently configured controllers.
    """

    def __init__(self, servers: str, directory: Path, munge_key: str | None = None) -> None:
        """Set up a cache of configuration files in `directory`, without fetching them yet.

        `servers` (HOST[:PORT],...) is used for the first fetch and when no other controller responds.
        """
        self._initial_servers, self._directory, self._munge_key = servers, directory, munge_key
        self._known_controllers: tuple[str, ...] = ()
        self._was_pushed = False

    def store_pushed(self, response: ConfigResponse) -> None:
        """Store files pushed by a controller for the next reload. Raises DaemonError or OSError."""
        _write_files(response, self._directory)
        self._was_pushed = True

    def update_controllers(self, config: Config) -> None:
        """Use the controllers in `config` for the next fetch."""
        self._known_controllers = tuple(f"{bracket_ipv6(entry.host)}:{entry.port}" for entry in config.all_controllers)

    def refresh(self) -> Path:
        """Fetch the configuration files unless a controller has just pushed them.

        Return the path of the cached slurm.conf. Raises DaemonError.
        """
        if self._was_pushed:
            self._was_pushed = False
            return self._directory / "slurm.conf"
        servers = ",".join((*self._known_controllers, self._initial_servers))
        return fetch_config_files(servers, self._directory, munge_key=self._munge_key)


def find_servers() -> str | None:
    """Return the controllers in DNS as HOST:PORT,..., or None if there is no SRV record."""
    return ",".join(f"{host}:{port}" for host, port in dns_srv.find_controllers()) or None


def fetch_config_files(
    servers: str, directory: Path, *, timeout_s: float = TIMEOUT_S, munge_key: str | None = None
) -> Path:
    """Download the configuration files into `directory` and return the path of slurm.conf.

    The first controller in `servers` (HOST[:PORT],...) that responds supplies them. Each file is written atomically.
    Raises DaemonError on timeout.
    """
    addresses = [_parse_address(server) for server in servers.split(",")]
    deadline_s = time.monotonic() + timeout_s
    while True:
        reasons = []
        for address in addresses:
            try:
                return _write_files(_request_files(address, munge_key), directory)
            except DaemonError as error:
                reasons.append(str(error))
        if time.monotonic() > deadline_s:
            raise DaemonError("cannot fetch the configuration from any controller: " + "; ".join(reasons))
        time.sleep(_RETRY_DELAY_S)


def _parse_address(text: str) -> tuple[str, int]:
    """Parse one controller of --conf-server into (host, port), with 6817 as the default port.

    Cloud scripts build it from slurm.conf's values, so it may have SlurmctldHost's NAME(ADDRESS) and SlurmctldPort's
    range. Like slurmd, use the first port of a range. Raises DaemonError.
    """
    # A bare IPv6 address has colons but no port.
    has_port = not text.endswith((")", "]")) and (text.count(":") == 1 or "]:" in text or "):" in text)
    host, _, ports = text.rpartition(":") if has_port else (text, "", "")
    if named := re.fullmatch(r"[^()]+\((.+)\)", host):
        host = named[1]
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", ports or str(DEFAULT_PORT))
    if not (match and 0 < int(match[1]) <= int(match[2] or match[1]) <= _MAX_PORT):
        raise DaemonError(f"expected HOST, HOST:PORT or HOST:FIRST-LAST after --conf-server, found {text!r}")
    return host.strip("[]"), int(match[1])


def _request_files(address: tuple[str, int], munge_key: str | None) -> ConfigResponse:
    """Request the configuration files in the newest protocol version that the controller supports.

    Raises DaemonError.
    """
    server, problem = (
        f"{bracket_ipv6(address[0])}:{address[1]}",
        "the controller did not answer in any supported protocol version",
    )
    request = ConfigRequest(flags=ConfigRequestFlag.SLURMD)
    for signer, version in product(_candidate_signers(munge_key), _VERSIONS):
        try:
            response = rpc.call(address, MessageType.REQUEST_CONFIG, request, version=version, signer=signer)
        except rpc.NoResponseError:
            continue
        except (rpc.UnreachableError, ProtocolError) as error:
            raise DaemonError(f"{server}: {error}") from error
        if isinstance(response.body, ConfigResponse):
            return response.body
        problem = f"the controller replied {response.body}; check that it has SlurmctldParameters=enable_configless"
    raise DaemonError(f"{server}: {problem}")


def _candidate_signers(munge_key: str | None) -> list[FrameSigner]:
    """Return a signer for each key on this host, because the cluster's AuthType is not known yet."""
    munge_config = Config(state_dir="/var/lib/flurm", munge_key=munge_key)
    if not os.access(key := system_slurm_key_path(), os.R_OK):
        return [create_signer(munge_config)]
    slurm_signer = create_signer(Config(auth_type="slurm", slurm_key=key))
    return (
        [slurm_signer, create_signer(munge_config)]
        if os.access(munge_key_path(munge_config), os.R_OK)
        else [slurm_signer]
    )


def _write_files(response: ConfigResponse, directory: Path) -> Path:
    """Write the received files to `directory`, delete those marked as absent, and return the path of slurm.conf."""
    os.close(trusted_paths.make_directory(directory))
    for file in response.config_files or ():
        name = Path(file.file_name or "").name
        if name and file.exists:
            content = (file.file_content or "").encode("utf-8", "surrogateescape")
            atomic_write.replace_file(directory / name, content, 0o755 if file.execute else 0o644)
        elif name not in ("", "..", "slurm.conf"):
            (directory / name).unlink(missing_ok=True)
    if not any(file.exists and file.file_name == "topology.yaml" for file in response.config_files or ()):
        (directory / "topology.yaml").unlink(missing_ok=True)  # A stale copy would override topology.conf.
    if not (directory / "slurm.conf").exists():
        raise DaemonError("the configuration files sent by the controller do not include slurm.conf")
    return directory / "slurm.conf"
