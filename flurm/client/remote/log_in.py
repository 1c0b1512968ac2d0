"""The exchange of a one-time code for a personal credential.

The client first asks the gateway for the cluster's CA without trusting the connection. It sends the code only over a
second connection, whose certificate is from the CA that the code pins.
"""

import re
import secrets
import socket
import ssl
from typing import NamedTuple
from urllib.parse import urlsplit

import msgspec

from flurm.client.errors import CommandError, NotConfiguredError
from flurm.client.remote import codes, store
from flurm.config.records import bracket_ipv6
from flurm.net.gateway_client import GatewayClient, GatewayError, GatewayUnreachableError, trust_only
from protocol.gateway import DEFAULT_PORT, PERSONAL_SCHEME, SIGN_ON_PATH, Account, Greeting, Login

HTTPS_PORT = 443
MAX_GREETING_BYTES = 64 << 10
_DEFAULT_CLUSTER_NAME = "cluster"


class Contact(NamedTuple):
    """A gateway that has answered, and its greeting, which nothing has verified."""

    host: str
    endpoint: str
    greeting: Greeting

    @property
    def sign_on_url(self) -> str | None:
        """The page that shows a code after single sign-on, if the cluster has one."""
        if re.fullmatch(r"https://[A-Za-z0-9.:\[\]_-]+/?", self.greeting.web_url):
            return self.greeting.web_url.rstrip("/") + SIGN_ON_PATH
        port = self.greeting.web_port
        return f"https://{bracket_ipv6(self.host)}:{port}{SIGN_ON_PATH}" if port else None


def contact_gateway(url: str) -> Contact:
    """Get the greeting of the gateway at a URL, whose scheme and port are optional. Raises CommandError."""
    host, endpoints = _parse_url(url)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    gateway = GatewayClient(endpoints, context, max_response_bytes=MAX_GREETING_BYTES)
    try:
        greeting = msgspec.json.decode(gateway.request("GET", "/v1/greeting"), type=Greeting)
    except GatewayUnreachableError as error:
        raise CommandError(
            f"{error}; check the address, and that an administrator has run `flurm remote enable` on a controller. "
            "If that machine is off, use the same code with the address of another controller"
        ) from error
    except (GatewayError, msgspec.DecodeError, UnicodeError) as error:
        raise CommandError(f"cannot log in at {url}: {error}") from error
    return Contact(host, gateway.last_endpoint, greeting)


def _parse_url(url: str) -> tuple[str, list[str]]:
    """Return a URL's host, and the endpoints to try."""
    problem = CommandError(f"expected a URL such as https://lab.example.org:{DEFAULT_PORT}, found {url!r}")
    try:
        parts = urlsplit(url if "//" in url else f"https://{url}")
        host, ports = parts.hostname or "", (DEFAULT_PORT, HTTPS_PORT) if parts.port is None else (parts.port,)
    except ValueError:
        raise problem from None
    endpoints = [f"{bracket_ipv6(host)}:{port}" for port in ports]
    has_extras = parts.path.strip("/") or parts.query or parts.fragment or parts.username is not None
    if parts.scheme != "https" or has_extras or not store.is_valid_endpoint(endpoints[0]):
        raise problem
    return host, endpoints


def redeem(contact: Contact, code: str, name: str | None) -> store.StoredLogin:
    """Exchange a code for a login, which is not stored yet. Raises CommandError."""
    if (authority := codes.find_pinned(code, contact.greeting.authority)) is None:
        raise CommandError(
            f"{contact.endpoint} is not the cluster that issued this code, or the code is mistyped; it was not sent"
        )
    secret, label = secrets.token_urlsafe(32), re.sub(r"[^ -~]", "?", socket.gethostname())[:64]
    try:
        context = trust_only(authority)
        body = msgspec.json.encode(Login(code, secret, label))
        GatewayClient([contact.endpoint], context).request("POST", "/v1/login", body)
        gateway = GatewayClient([contact.endpoint], context, lambda *_: f"{PERSONAL_SCHEME} {secret}")
        account = msgspec.json.decode(gateway.request("GET", "/v1/account"), type=Account)
    except (GatewayError, msgspec.DecodeError) as error:
        raise CommandError(f"cannot log in: {error}") from error
    return store.StoredLogin(
        name or _choose_name(contact, authority, account), contact.endpoint, authority, secret, account
    )


def _choose_name(contact: Contact, authority: str, account: Account) -> str:
    """Return the cluster's own name if it has one, or else its host's, unless that would replace another login."""
    host = re.sub(r"[^A-Za-z0-9.-]+", "-", contact.host).strip(".-")[:64]
    base = (
        account.cluster if account.cluster != _DEFAULT_CLUSTER_NAME and store.is_valid_name(account.cluster) else host
    )
    base, taken = base[:64] if store.is_valid_name(base) else _DEFAULT_CLUSTER_NAME, store.list_names()
    candidates = (base, *(f"{base}-{number}" for number in range(2, len(taken) + 2)))
    return next(name for name in candidates if name not in taken or _is_same_login(name, contact, authority, account))


def _is_same_login(name: str, contact: Contact, authority: str, account: Account) -> bool:
    try:
        old = store.load(name)
    except NotConfiguredError:
        return True
    return old.account.user == account.user and (old.authority == authority or old.endpoint == contact.endpoint)
