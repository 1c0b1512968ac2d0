"""The prerequisites of OpenID Connect login: the optional packages and the client secret."""

import re
import stat
from importlib.util import find_spec
from pathlib import Path

MAX_SECRET_BYTES = 4096


class ProviderError(Exception):
    """The identity provider is misconfigured, unreachable, or gave an invalid answer. The message is for the log."""


def require_packages() -> None:
    """Raise ProviderError unless the `oidc` extra is installed."""
    if not (find_spec("authlib") and find_spec("requests")):
        raise ProviderError("OpenID Connect login needs Authlib and Requests; install FLURM with the `oidc` extra")


def read_client_secret(path: str) -> str:
    """Return the one line in the secret file. Raises a ProviderError that never quotes the content."""
    try:
        status = Path(path).stat()
        data = Path(path).read_bytes() if stat.S_ISREG(status.st_mode) and status.st_size <= MAX_SECRET_BYTES else b""
    except OSError as error:
        raise ProviderError(f"cannot read oidc_client_secret_file {path}: {error.strerror}") from None
    secret = data.decode("utf-8-sig", errors="replace").strip()
    if not re.fullmatch("[ -~]+", secret):
        raise ProviderError(f"oidc_client_secret_file {path} must contain only the secret, as one line of ASCII text")
    if status.st_mode & stat.S_IRWXO:
        raise ProviderError(f"oidc_client_secret_file is open to all users; run `chmod o= {path}`")
    return secret
