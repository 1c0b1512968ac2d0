"""Checks of the HTTPS and OpenID Connect settings against each other."""

from collections.abc import Iterator
from urllib.parse import urlsplit

from flurm.config.addresses import is_loopback
from flurm.config.records import Config


def is_local_url(url: str) -> bool:
    """Return whether a URL names the loopback interface."""
    host = urlsplit(url).hostname or ""
    return host == "localhost" or is_loopback(host)


def is_protected_url(url: str) -> bool:
    """Return whether requests to a URL are encrypted or stay on the sender's host."""
    scheme = urlsplit(url).scheme
    return scheme == "https" or (scheme == "http" and is_local_url(url))


def find_conflicts(config: Config) -> Iterator[tuple[str, str]]:
    """Yield the key and an error message for each setting that cannot work with the others."""
    if config.http_key and not config.http_certificate:
        yield "http_key", "this key needs http_certificate"
    if config.http_cluster_certificate and config.http_certificate:
        yield "http_cluster_certificate", "cannot be combined with http_certificate"
    if config.http_cluster_certificate and config.host_role is None:
        yield "http_cluster_certificate", "this needs a cluster made by `flurm init`; set http_certificate instead"
    if config.gateway_port and config.host_role is None:
        yield "gateway_port", "this needs a cluster made by `flurm init`, whose CA certifies the gateway"
    if config.remote_access and not config.gateway_port:
        yield "remote_access", "this key needs gateway_port; `flurm remote enable` sets both"
    if urlsplit(config.http_url).path.strip("/"):
        yield "http_url", "expected a URL without a path, because the web UI is served at /"
    if config.uses_https and urlsplit(config.http_url).scheme == "http":
        yield "http_url", "expected an https:// URL, because a certificate is configured"
    if not config.oidc_issuer:
        return
    if not is_protected_url(config.oidc_issuer):
        yield "oidc_issuer", "expected an https:// URL"
    required = ("oidc_client_id", "oidc_client_secret_file", "oidc_user_claim")
    if missing := [key for key in required if not getattr(config, key)]:
        yield "oidc_issuer", f"OpenID Connect login also needs {', '.join(missing)}"
    if config.oidc_user_claim == "email" and not (config.oidc_allowed_domains or config.oidc_user_map):
        yield (
            "oidc_user_claim",
            "the email claim needs oidc_allowed_domains or oidc_user_map, or alice@ANY.DOMAIN could log in as alice",
        )
    if any("*" in domain for domain in config.oidc_allowed_domains):
        yield "oidc_allowed_domains", "expected complete domain names without wildcards"
