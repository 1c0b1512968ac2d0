"""The authorization code flow with PKCE, through Authlib. Every function here blocks on the network.

The provider's signing keys are fetched for each login, so a new key works and a withdrawn key fails at once.
"""

import contextlib
import io
import ssl
import time
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from authlib.integrations.base_client import BaseApp, FrameworkIntegration, OAuth2Mixin, OpenIDMixin
from authlib.integrations.requests_client import OAuth2Session

from flurm.config import Config
from flurm.config.web_access import is_local_url, is_protected_url
from flurm.web.oidc.setup import ProviderError, read_client_secret

TIMEOUT_S = 15.0
DISCOVERY_CACHE_S = 300
MAX_RESPONSE_BYTES = 1 << 20


def begin_login(config: Config, redirect_uri: str) -> dict[str, str]:
    """Return the provider's login `url`, and a new `state`, `nonce` and `code_verifier`. Raises ProviderError."""
    with _open_client(config) as client:
        return dict(client.create_authorization_url(redirect_uri))


def fetch_claims(config: Config, redirect_uri: str, code: str, code_verifier: str, nonce: str) -> dict[str, object]:
    """Redeem an authorization code, and return the user's verified claims. Raises ProviderError."""
    with _open_client(config) as client:
        token = client.fetch_access_token(redirect_uri, code=code, code_verifier=code_verifier)
        if (claims := client.parse_id_token(token, nonce)) is None:
            raise ProviderError("the identity provider sent no ID token")
        user = {"email", "email_verified"} if config.oidc_user_claim == "email" else {config.oidc_user_claim}
        groups = {config.oidc_groups_claim} if config.oidc_allowed_groups else set()
        missing = [names for names in (user, groups) if not names <= claims.keys()]
        if missing and "userinfo_endpoint" in client.server_metadata:
            details = client.userinfo(token={**token, "userinfo": claims})
            # A set is replaced as a whole, so that email_verified always describes the address beside it.
            return dict(claims) | {name: details.get(name) for names in missing for name in names}
        return dict(claims)


class _Session(OAuth2Session):
    """An HTTP session that requires TLS, follows no redirect, and limits the time and size of responses."""

    def send(self, request: Any, **options: Any) -> Any:
        """Send a request and read its whole response."""
        _require_tls(request.url)
        paths, deadline_s = ssl.get_default_verify_paths(), time.monotonic() + TIMEOUT_S
        response = self.get_adapter(request.url).send(
            request,
            stream=True,
            timeout=TIMEOUT_S,
            verify=paths.cafile or paths.capath or True,
            proxies={} if is_local_url(request.url) else options.get("proxies"),
        )
        body = bytearray()
        with response:
            if response.is_redirect:
                raise ProviderError(f"{request.url} redirects to {response.headers['location']}")
            while chunk := response.raw.read1(MAX_RESPONSE_BYTES, decode_content=True):
                body += chunk
                if len(body) > MAX_RESPONSE_BYTES or time.monotonic() > deadline_s:
                    raise ProviderError(f"the response of {request.url} is too large or too slow")
        response.raw = io.BytesIO(body)
        return response


class _Client(OAuth2Mixin[Any], OpenIDMixin, BaseApp[Any]):
    """Authlib's OpenID Connect client, without a web framework's session storage."""

    client_cls = _Session


@contextlib.contextmanager
def _open_client(config: Config) -> Iterator[_Client]:
    """Yield a client for one step of one login, and turn each failure in the block into a ProviderError."""
    try:
        secret = read_client_secret(config.oidc_client_secret_file)
        metadata = _discover(config.oidc_issuer, time.monotonic() // DISCOVERY_CACHE_S)
        methods = metadata.get("token_endpoint_auth_methods_supported", ())
        method = "client_secret_post" if "client_secret_post" in methods else "client_secret_basic"
        options = {
            "scope": " ".join(dict.fromkeys(("openid", *config.oidc_scopes))),
            "code_challenge_method": "S256",
            "token_endpoint_auth_method": "client_secret_basic" if "client_secret_basic" in methods else method,
        }
        client = _Client(
            FrameworkIntegration("flurm"), client_id=config.oidc_client_id, client_secret=secret, client_kwargs=options
        )
        client.server_metadata.update(metadata)
        yield client
    except ProviderError:
        raise
    except Exception as error:  # Malformed responses raise built-in errors as well as those of four libraries.
        raise ProviderError(f"{type(error).__name__}: {error}") from error


@lru_cache(maxsize=1)
def _discover(issuer: str, _period: float) -> dict[str, Any]:
    """Fetch the provider's metadata, once for each value of `_period`."""
    with _Session() as session:
        response = session.request("GET", f"{issuer.rstrip('/')}/.well-known/openid-configuration", withhold_token=True)
    response.raise_for_status()
    metadata: dict[str, Any] = response.json()
    if metadata["issuer"] != issuer:
        raise ProviderError(f"the provider's issuer is {metadata['issuer']!r}; oidc_issuer must match it exactly")
    _require_tls(metadata["authorization_endpoint"])
    return metadata


def _require_tls(url: str) -> None:
    if not is_protected_url(url):
        raise ProviderError(f"the provider's endpoint {url} does not use HTTPS")
