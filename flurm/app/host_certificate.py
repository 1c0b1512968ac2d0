"""The TLS files of a node or login host: the cluster's CA, and a certificate that the leader renews every day.

The host asks with its own credential (`flurm.app.key_installation`), so it needs no valid certificate to get the next.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path

from flurm.net.transport import AUTHORITIES_FILE, HOST_IDENTITY_FILE, file_stamp
from flurm.storage.files import write_atomically

OLD_AUTHORITIES_FILE = "cluster-ca.pem"
"""Where releases up to 0.3.0 keep the CA."""
RENEWAL_INTERVAL_S = 86400


def write_authorities(state_dir: str, certificates: Iterable[bytes]) -> None:
    """Replace the CAs that this host and its users' commands trust. Raises OSError or StorageError."""
    path = Path(state_dir, AUTHORITIES_FILE)
    path.parent.mkdir(exist_ok=True)
    path.parent.chmod(0o755)
    write_atomically(path, certificates, 0o644)


def move_old_authorities(state_dir: str) -> None:
    """Move the CA of an upgraded host, and leave a link for a return to 0.3.0. Raises OSError or StorageError."""
    old = Path(state_dir, OLD_AUTHORITIES_FILE)
    if old.is_file() and not old.is_symlink():
        write_authorities(state_dir, [old.read_bytes()])
        old.unlink()
        old.symlink_to(AUTHORITIES_FILE)


def is_renewal_due(state_dir: str) -> bool:
    """Return whether the host's certificate is missing, a day old, or older than the CAs. Raises OSError."""
    identity, authorities = (file_stamp(Path(state_dir, name)) for name in (HOST_IDENTITY_FILE, AUTHORITIES_FILE))
    if not (identity and authorities):
        return bool(authorities)  # A host that joined without a credential has neither.
    return identity[0] < authorities[0] or abs(time.time() - identity[0] / 1e9) > RENEWAL_INTERVAL_S
