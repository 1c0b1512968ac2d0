"""Keeps the certificates of a controller that `flurm init` or `flurm join` has set up from expiring."""

from __future__ import annotations

import threading
import time
from pathlib import Path

import structlog

from flurm.config import Config
from flurm.tls.files import CertificateError
from flurm.tls.renewal import renew_if_due

CHECK_INTERVAL_S, RETRY_DELAY_S = 10.0, 600.0

log = structlog.get_logger(__name__)


def renew_certificates(config: Config) -> bool:
    """Renew this controller's certificates if they are due. Log a failure and return False."""
    try:
        written = renew_if_due(Path(config.raft_certificate).parent, config.member_name, time.time())
    except (CertificateError, OSError) as error:
        log.error("cannot renew the TLS certificate; will retry", reason=str(error))
        return False
    if written:
        log.info("TLS certificate renewed", files=[str(path) for path in written])
    return True


def keep_renewing(config: Config, stopped: threading.Event) -> None:
    """Check the certificates periodically until `stopped` is set."""
    delay_s = CHECK_INTERVAL_S
    while not stopped.wait(delay_s):
        delay_s = CHECK_INTERVAL_S if renew_certificates(config) else RETRY_DELAY_S
