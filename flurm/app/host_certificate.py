"""The TLS files of a node or login host: the cluster's CA, and a certificate that the leader renews every day.

The host asks with its own credential (`flurm.app.key_installation`), so it needs no valid certificate to get the next.
"""

import time
from collections.abc import Iterable
from pathlib import Path

import structlog

from flurm.config import Config
from flurm.net.transport import AUTHORITIES_FILE, HOST_IDENTITY_FILE, modified_s
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically

OLD_AUTHORITIES_FILE = "cluster-ca.pem"
"""Where releases up to 0.3.0 keep the CA."""
RENEWAL_INTERVAL_S = 86400

log = structlog.get_logger(__name__)


def prepare_files(config: Config) -> None:
    """Make a host's TLS files usable before its node or login daemon first connects. A failure is only logged."""
    if config.host_role == "controller":  # It has the CA key, and its certificate may have expired while it was off.
        from flurm.controller.join.certificates import renew_certificates

        renew_certificates(config)
        return
    try:
        move_old_authorities(config.state_dir)
    except (OSError, StorageError) as error:
        log.error("cannot move the cluster's CA certificate", to=AUTHORITIES_FILE, reason=str(error))


def write_authorities(state_dir: str, certificates: Iterable[bytes]) -> None:
    """Replace the CAs that this host and its users' commands trust. Raises OSError or StorageError."""
    path = Path(state_dir, AUTHORITIES_FILE)
    path.parent.mkdir(exist_ok=True)
    path.parent.chmod(0o755)
    write_atomically(path, certificates, 0o644)


def move_old_authorities(state_dir: str) -> None:
    """Move the CA of an upgraded host. Raises OSError or StorageError."""
    old = Path(state_dir, OLD_AUTHORITIES_FILE)
    if old.is_file() and not old.is_symlink():
        write_authorities(state_dir, [old.read_bytes()])
        old.unlink()


def is_renewal_due(config: Config) -> bool:
    """Return whether the host's certificate is missing, a day old, or older than the CAs. Raises OSError."""
    if config.host_role == "controller" or (trusted_s := modified_s(Path(config.state_dir, AUTHORITIES_FILE))) is None:
        return False  # The host signs its own certificate, or joined without a credential.
    issued_s = modified_s(Path(config.state_dir, HOST_IDENTITY_FILE))
    return issued_s is None or issued_s < trusted_s or abs(time.time() - issued_s) > RENEWAL_INTERVAL_S
