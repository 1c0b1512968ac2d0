"""The notification services, the parsing of their URLs, and the administrator's list of allowed hosts.

A user's URL is never passed on. It is split into an origin, which must match an entry of `notify_allow`, and a few
fields with a narrow syntax. Anything else in it is an error. No error message quotes the URL, which is a secret.
"""

import re
from typing import NamedTuple, Protocol
from urllib.parse import parse_qsl, unquote

from flurm.config import values

MAIL = "mail"
MAX_TARGET_CHARS = 2048
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DOMAIN = rf"{_LABEL}(?:\.{_LABEL}){{0,15}}"
_ENDPOINT = rf"(?P<host>{_DOMAIN}|\[[0-9a-f:]{{2,39}}\])(?::(?P<port>[0-9]{{1,5}}))?"
_ORIGIN = rf"(?P<scheme>https?)://(?P<wildcard>\*\.)?{_ENDPOINT}/?"
_LOGIN = r"(?P<user>[\w.%+-]*):(?P<password>[\w.~%!$&*+,;=-]+)@"
_URL = rf"(?P<scheme>https?)://(?:{_LOGIN})?{_ENDPOINT}(?P<path>/[^?]*)(?:\?(?P<query>.*))?"
_MAIL_ADDRESS = rf"(?P<mailbox>\w[\w'&=+-]{{0,63}}(?:\.[\w'&=+-]{{1,64}}){{0,8}})@(?P<domain>{_DOMAIN})"
"""The only check of an address: the sender sends whatever passes. `%` and `!` could route mail to another domain."""
_MAIL_SERVER = rf"(?P<scheme>smtp|smtps|smtp\+starttls)://{_ENDPOINT}"
_PORTS = {"http": 80, "https": 443, "smtp": 25, "smtps": 465, "smtp+starttls": 587}
_FLAGS = re.ASCII | re.IGNORECASE


class Service(NamedTuple):
    """A notification service that is reached over HTTP."""

    origins: tuple[str, ...]
    """The service's own hosts, which an entry of `notify_allow` without a host allows."""
    example: str
    path: str
    """A regular expression whose named groups are the fields."""
    query: tuple[tuple[str, str], ...] = ()
    """The parameters that the URL may have, with the syntax of their values. A missing one counts as empty."""


SERVICES = {
    "slack": Service(
        ("https://hooks.slack.com",),
        "https://hooks.slack.com/services/T.../B.../TOKEN",
        r"/services/(?P<team>[a-z0-9]+)/(?P<bot>[a-z0-9]+)/(?P<token>[a-z0-9]+)",
    ),
    "discord": Service(
        ("https://discord.com", "https://discordapp.com"),
        "https://discord.com/api/webhooks/ID/TOKEN",
        r"/api/webhooks/(?P<id>[0-9]+)/(?P<token>[\w-]+)",
        (("thread_id", "[0-9]*"),),
    ),
    "teams": Service(
        ("https://*.environment.api.powerplatform.com", "https://*.logic.azure.com"),
        "https://HOST/powerautomate/automations/direct/workflows/ID/triggers/manual/paths/invoke?...&sig=SIGNATURE",
        r"(?P<direct>/powerautomate/automations/direct(?:/cu/(?P<route>[0-9]+))?)?"
        r"/workflows/(?P<workflow>[\w-]+)/triggers/manual/paths/invoke",
        (("api-version", r"[\w-]*"), ("sp", "(/triggers/manual/run)?"), ("sv", r"(1\.0)?"), ("sig", r"[\w-]+")),
    ),
    "ntfy": Service(("https://ntfy.sh",), "https://ntfy.sh/TOPIC", r"/(?P<topic>[\w-]{1,64})"),
}
SERVICE_NAMES = (*SERVICES, MAIL)


class NotifySettings(Protocol):
    """The part of the configuration that decides where notifications may go."""

    @property
    def notify_allow(self) -> tuple[str, ...]: ...
    @property
    def notify_mail_server(self) -> str | None: ...
    @property
    def notify_mail_from(self) -> str | None: ...
    @property
    def notify_mail_login_file(self) -> str | None: ...
    @property
    def slurm_conf(self) -> str | None: ...


class Endpoint(NamedTuple):
    """The scheme, host and port of a server."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}" + ("" if self.port == _PORTS[self.scheme] else f":{self.port}")


def parse_endpoint(origin: str) -> Endpoint:
    """Split the origin of a destination, or `notify_mail_server`. Raises ValueError."""
    if (match := re.fullmatch(_ORIGIN, origin, _FLAGS) or re.fullmatch(_MAIL_SERVER, origin, _FLAGS)) is None:
        raise ValueError("expected SCHEME://HOST or SCHEME://HOST:PORT")
    return _to_endpoint(match)


def parse_target(service: str, text: str) -> tuple[str, dict[str, str]]:
    """Split a user's URL or mail address into its origin and its secret fields. Raises ValueError."""
    if service not in SERVICE_NAMES:
        raise ValueError(f"unknown service; the services are {', '.join(SERVICE_NAMES)}")
    if len(text) > MAX_TARGET_CHARS:
        raise ValueError(f"the destination is longer than {MAX_TARGET_CHARS} characters")
    if service == MAIL:
        if (address := re.fullmatch(_MAIL_ADDRESS, text, _FLAGS)) is None:
            raise ValueError("expected one mail address, such as alice@example.org")
        return address["domain"].lower(), {"mailbox": address["mailbox"]}
    url = re.fullmatch(_URL, text, _FLAGS)
    if url is None or (fields := _parse_fields(service, url)) is None:
        raise ValueError(f"this is not a {service} URL; expected {SERVICES[service].example}")
    return str(_to_endpoint(url)), fields


def is_allowed(allow: tuple[str, ...], service: str, origin: str) -> bool:
    """Return whether the entries of `notify_allow` permit a service at an origin."""
    patterns = [entry.partition("=")[2] for entry in allow if entry.startswith(f"{service}=")]
    if service in allow:
        patterns += [origin] if service == MAIL else SERVICES[service].origins
    return any(_matches(origin, pattern) for pattern in patterns)


def find_problem(config: NotifySettings, service: str, origin: str) -> str | None:
    """Return why the configuration does not let the controller send to a destination, or None if it does."""
    if not is_allowed(config.notify_allow, service, origin):
        return _describe_not_allowed(config, service, origin)
    if service == MAIL and not (config.notify_mail_server and config.notify_mail_from):
        return "this cluster has no mail server; an administrator can set notify_mail_server and notify_mail_from"
    if service == MAIL and config.notify_mail_login_file and str(config.notify_mail_server).startswith("smtp:"):
        return "notify_mail_login_file needs an encrypted notify_mail_server: smtps:// or smtp+starttls://"
    return None


def _describe_not_allowed(config: NotifySettings, service: str, origin: str) -> str:
    is_official = service != MAIL and is_allowed((service,), service, origin)
    entries = ",".join((*config.notify_allow, service if is_official else f"{service}={origin}"))
    change = (
        f'by setting notify_allow = "{entries}" in flurm.toml'
        if config.slurm_conf
        else f"with `flurm config set notify_allow '{entries}'`"
    )
    return f"this cluster does not allow {service} notifications to {origin}; an administrator can allow them {change}"


def parse_allow_list(value: object) -> tuple[str, ...]:
    """Parse `notify_allow`. Raises ValueError."""
    return tuple(dict.fromkeys(map(_parse_entry, values.strings(value))))


def parse_mail_server(value: object) -> str:
    """Validate `notify_mail_server`. Raises ValueError."""
    if (match := re.fullmatch(_MAIL_SERVER, values.text(value), _FLAGS)) is None:
        raise ValueError("expected smtp://HOST, smtps://HOST or smtp+starttls://HOST, optionally with :PORT")
    return str(_to_endpoint(match))


def parse_mail_address(value: object) -> str:
    """Validate `notify_mail_from`. Raises ValueError."""
    parse_target(MAIL, values.text(value))
    return str(value)


def _to_endpoint(match: re.Match[str]) -> Endpoint:
    scheme = match["scheme"].lower()
    if not 0 < (port := int(match["port"] or _PORTS[scheme])) < 65536:
        raise ValueError("expected a port from 1 to 65535")
    return Endpoint(scheme, (match.groupdict().get("wildcard") or "") + match["host"].lower(), port)


def _parse_fields(name: str, url: re.Match[str]) -> dict[str, str] | None:
    service = SERVICES[name]
    path, query = re.fullmatch(service.path + "/?", url["path"], _FLAGS), dict(parse_qsl(url["query"] or "", True))
    if path is None or query.keys() - dict(service.query).keys():
        return None
    if not all(re.fullmatch(syntax, query.get(key, ""), _FLAGS) for key, syntax in service.query):
        return None
    login = {key: unquote(url[key]) for key in ("user", "password") if url[key]}
    if login and (name != "ntfy" or not all(item.isascii() and item.isprintable() for item in login.values())):
        return None
    if name == "teams" and url["scheme"].lower() != "https":
        return None
    return {key: value for key, value in (path.groupdict() | query | login).items() if value}


def _parse_entry(entry: str) -> str:
    service, has_origin, origin = entry.lower().partition("=")
    if service not in SERVICE_NAMES:
        raise ValueError(f"expected SERVICE or SERVICE=URL, where SERVICE is one of {', '.join(SERVICE_NAMES)}")
    if not has_origin:
        return service
    if service == MAIL:
        if not re.fullmatch(rf"(\*\.)?{_DOMAIN}", origin, _FLAGS):
            raise ValueError("expected a domain after mail=, such as mail=example.org")
        return f"{MAIL}={origin}"
    if (match := re.fullmatch(_ORIGIN, origin, _FLAGS)) is None:
        raise ValueError(f"expected a URL without a path after {service}=, such as https://{service}.example.org:8443")
    return f"{service}={_to_endpoint(match)}"


def _matches(origin: str, pattern: str) -> bool:
    """Compare an origin with a pattern, in which `*` stands for one or more leading labels of the host name."""
    return re.fullmatch(re.escape(pattern).replace(r"\*", _DOMAIN), origin, _FLAGS) is not None
