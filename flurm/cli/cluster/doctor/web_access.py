"""Doctor checks of a controller's HTTPS certificate and OpenID Connect prerequisites."""

import time
from collections.abc import Iterator
from pathlib import Path

from flurm.cli.cluster.doctor.findings import Finding, failure, ok, warning
from flurm.config import Config
from flurm.net.server.web_certificate import load_context
from flurm.tls.files import CertificateError, describe
from flurm.tls.issuing import DAY_S
from flurm.web.oidc.setup import ProviderError, read_client_secret, require_packages

EXPIRY_WARNING_DAYS = 7
_ADVICE = "correct this on the controller; no restart is needed"


def check_web_access(config: Config) -> Iterator[Finding]:
    """Yield a finding for each of the two features that is configured."""
    if config.http_certificate:
        yield _check_certificate(config)
    if config.oidc_issuer:
        try:
            require_packages()
            read_client_secret(config.oidc_client_secret_file)
            yield ok(f"the OpenID Connect client secret is readable: {config.oidc_client_secret_file}")
        except ProviderError as error:
            yield failure(str(error), _ADVICE)


def _check_certificate(config: Config) -> Finding:
    try:
        load_context(config)
        days = (describe(Path(config.http_certificate)).until_s - time.time()) / DAY_S
    except CertificateError as error:
        return failure(f"cannot load the HTTPS certificate: {error}", _ADVICE)
    subject, advice = f"the HTTPS certificate {config.http_certificate}", "renew it; no restart is needed"
    if days < 0:
        return failure(f"{subject} has expired", advice)
    text = f"{subject} expires in {days:.0f} days"
    return warning(text, advice) if days < EXPIRY_WARNING_DAYS else ok(text)
