"""The HTTPS certificate of the web UI and REST API, from the site's files or from the cluster's CA."""

import socket
import ssl
import tempfile
import time
from pathlib import Path
from typing import NoReturn
from urllib.parse import urlsplit

import structlog

from flurm.config import Config
from flurm.tls.files import CertificateError, read_authority, read_certificate
from flurm.tls.issuing import DAY_S, issue_for_web
from flurm.util.file_stamp import file_stamp

CLUSTER_CERTIFICATE_DAYS = 90
_RENEWAL_INTERVAL_S = 30 * DAY_S

log = structlog.get_logger(__name__)


class WebCertificate:
    """Holds the last usable certificate, so that a half-finished renewal interrupts nothing."""

    def __init__(self, config: Config) -> None:
        """Load the configured certificate. A failure is logged and leaves `context` None."""
        self._config = config
        self._version: object = None
        self._error = ""
        self.context: ssl.SSLContext | None = None
        self.refresh()

    def refresh(self) -> None:
        """Load the certificate again if its files have changed or renewal is due. Each new error is logged once."""
        config = self._config
        paths = [config.raft_ca] if config.http_cluster_certificate else [config.http_certificate, config.http_key]
        version = [file_stamp(path) for path in paths if path], time.time() // _RENEWAL_INTERVAL_S
        if version == self._version:
            return
        try:
            self.context, self._version, self._error = load_context(config), version, ""
            log.info("HTTPS certificate loaded", source=paths[0])
        except CertificateError as error:
            if str(error) != self._error:
                effect = "keeping the previous one" if self.context else "HTTPS is unavailable until this is fixed"
                log.error("cannot load the HTTPS certificate", reason=str(error), effect=effect)
            self._error = str(error)


def load_context(config: Config) -> ssl.SSLContext:
    """Return a server's TLS context with the configured certificate. Raises CertificateError."""
    try:
        if config.http_certificate:
            return _load_files(Path(config.http_certificate), Path(config.http_key or config.http_certificate))
        authority = read_authority(Path(config.raft_ca).parent)
        issued = issue_for_web(authority, _host_names(config), now_s=time.time(), days=CLUSTER_CERTIFICATE_DAYS)
        with tempfile.NamedTemporaryFile(dir=config.state_dir) as file:  # The ssl module loads keys only from files.
            file.write(issued.certificate + issued.key)
            file.flush()
            return _load_files(Path(file.name), Path(file.name))
    except (OSError, ValueError) as error:
        raise CertificateError(str(error)) from error


def _load_files(certificate: Path, key: Path) -> ssl.SSLContext:
    def refuse_passphrase() -> NoReturn:
        """Fail instead of letting OpenSSL prompt on the terminal."""
        raise CertificateError(f"{key} is encrypted; remove its passphrase with `openssl pkey`")

    for path in (certificate, key):
        if not path.is_file():
            raise CertificateError(f"{path} is missing or is not a regular file")
    read_certificate(certificate)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.options |= ssl.OP_NO_RENEGOTIATION
    try:
        context.load_cert_chain(certificate, key, refuse_passphrase)
    except ssl.SSLError as error:
        raise CertificateError(
            f"expected PEM certificates in {certificate}, and the PEM private key of the first one in {key} "
            f"({error.reason or 'no valid PEM block'})"
        ) from error
    except OSError as error:
        raise CertificateError(f"cannot read {key}: {error.strerror}; the controller's user needs access") from error
    if key.stat().st_mode & 0o006:
        raise CertificateError(f"the private key is open to all users; run `chmod o= {key}`")
    return context


def _host_names(config: Config) -> list[str]:
    """Return the names and addresses under which clients reach this controller."""
    names = [config.controller_name, socket.gethostname(), config.slurmctld_host, config.http_host]
    names += [urlsplit(config.http_url).hostname or "", *config.http_allowed_hosts, "localhost", "127.0.0.1", "::1"]
    return [name for name in dict.fromkeys(names) if name not in ("", "*", "0.0.0.0", "::")]  # noqa: S104
