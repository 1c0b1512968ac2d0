"""Keeps the certificates of a joined cluster from expiring: a controller's own, and those that other hosts ask for."""

import threading
import time
from pathlib import Path

import structlog

from flurm.config import Config
from flurm.config.key_file import key_id
from flurm.controller.join.messages import JoinResponse
from flurm.core.nodes.host_credentials import ROTATING, STALE, is_rotating
from flurm.core.records.cluster import Cluster, EnrolledHost
from flurm.net.transport import AUTHORITIES_FILE
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically
from flurm.tls.files import CertificateError, read_authority
from flurm.tls.issuing import issue_for_host
from flurm.tls.renewal import CERTIFICATE_DAYS, renew_if_due

CHECK_INTERVAL_S, RETRY_DELAY_S = 10.0, 600.0

log = structlog.get_logger(__name__)


def renew_certificates(config: Config) -> bool:
    """Renew this controller's certificates if they are due. Log a failure and return False."""
    try:
        written = renew_if_due(Path(config.raft_certificate).parent, config.member_name, time.time())
        publish_authorities(config)
    except (CertificateError, OSError, StorageError) as error:
        log.error("cannot renew the TLS certificate; will retry", reason=str(error))
        return False
    if written:
        log.info("TLS certificate renewed", files=[str(path) for path in written])
    return True


def publish_authorities(config: Config) -> None:
    """Let all users read the CA certificates where every joined host has them. Raises OSError or StorageError."""
    path, certificates = Path(config.state_dir, AUTHORITIES_FILE), Path(config.raft_ca).read_bytes()
    if not path.exists() or (path.read_bytes(), path.stat().st_mode & 0o444) != (certificates, 0o444):
        path.parent.mkdir(exist_ok=True)
        write_atomically(path, [certificates], 0o644)
    if (mode := path.parent.stat().st_mode & 0o7777) != mode | 0o011:  # The keys beside it have their own modes.
        path.parent.chmod(mode | 0o011)


def certify(config: Config, cluster: Cluster, host: EnrolledHost, munge_key: bytes) -> JoinResponse:
    """Answer an authenticated host's request for a certificate."""
    if is_rotating(cluster, time.time()):
        return JoinResponse(error=ROTATING)
    if host.key_id != key_id(munge_key) or host.role == "controller":
        return JoinResponse(error=STALE)
    try:
        authority = read_authority(Path(config.raft_certificate).parent)
        identity = issue_for_host(authority, host.role, host.name, now_s=time.time(), days=CERTIFICATE_DAYS)
        return JoinResponse(identity=identity, ca_certificates=Path(config.raft_ca).read_bytes())
    except (CertificateError, OSError) as error:
        return JoinResponse(error=f"the leader cannot issue a certificate: {error}")


def keep_renewing(config: Config, stopped: threading.Event) -> None:
    """Check the certificates periodically until `stopped` is set."""
    delay_s = CHECK_INTERVAL_S
    while not stopped.wait(delay_s):
        delay_s = CHECK_INTERVAL_S if renew_certificates(config) else RETRY_DELAY_S
