"""A script that sends one message. It reads the request of `transport` and prints the result, as JSON.

Mail goes through smtplib, because Apprise has one timeout for every step and refuses valid addresses such as
flurm@head1. The other services go through Apprise.

Apprise's own URLs can name files and other hosts, so none is parsed here: each plugin is built from validated fields.
An audit hook refuses every host and port other than the destination's, whatever the library attempts.
"""

import contextlib
import html
import json
import logging
import os
import re
import resource
import signal
import smtplib
import socket
import ssl
import sys
from collections.abc import Callable
from email.header import Header
from email.mime.text import MIMEText
from email.utils import formatdate, make_msgid
from typing import Any

MAX_MEMORY_BYTES = 1 << 30
"""The library reads a response of any size."""
CONNECT_TIMEOUT_S, RESPONSE_TIMEOUT_S = 10.0, 30.0
SMTP_GREETING_TIMEOUT_S, SMTP_TRANSACTION_TIMEOUT_S, SMTP_QUIT_TIMEOUT_S = 300.0, 600.0, 1.0
"""The minimums of RFC 5321, section 4.5.3.2. A client that gives up sooner after the final dot sends duplicates."""
Request = dict[str, Any]


class DeliveryError(BaseException):
    """The end of an attempt, with a reason and whether to retry. Apprise must not catch it and try again by itself."""


def restrict_connections(host: str, port: int) -> None:
    """Refuse to look up any other host, and to connect to any other port or address, for the rest of this process."""
    addresses = {info[4][:2] for info in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}

    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "socket.getaddrinfo" and arguments[:2] == (host, port):
            return
        if event == "socket.getaddrinfo" or (event == "socket.connect" and arguments[1][:2] not in addresses):
            raise DeliveryError("refused to contact a host that is not the destination", event == "socket.connect")

    sys.addaudithook(check)


def _end_attempt_on_refusal() -> None:
    """Report an HTTP status other than 2xx, which Apprise would reduce to False."""
    from requests.adapters import HTTPAdapter

    send = HTTPAdapter.send

    def send_and_check(*args: Any, **kwargs: Any) -> Any:
        status = (response := send(*args, **kwargs)).status_code
        if 300 <= status < 400:
            raise DeliveryError(f"the server returned a redirect (HTTP {status}), which is not followed", False)
        if status >= 400:
            raise DeliveryError(f"the server returned HTTP {status}", status in (408, 429) or status >= 500)
        return response

    HTTPAdapter.send = send_and_check  # type: ignore[method-assign]


class _CauseRecorder(logging.Handler):
    """Keeps the exception that Apprise is handling when it logs a failure. The text of the record may have secrets."""

    cause: BaseException | None = None

    def emit(self, record: logging.LogRecord) -> None:
        self.cause = self.cause or sys.exception()


def _describe(error: BaseException | None) -> tuple[str, bool]:
    """Return the reason for a failure, and whether to retry. Exceptions quote the URL, so only their types are used."""
    if error is None:
        return "the server did not accept the message", False
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    match error:
        case smtplib.SMTPResponseException(smtp_code=code):
            return f"the mail server returned {code}", code < 500
        case smtplib.SMTPRecipientsRefused(recipients=recipients):
            code = min(code for code, _ in recipients.values())
            return f"the mail server refused the address with {code}", code < 500
        case ssl.SSLCertVerificationError():
            return "the server's certificate is not trusted", True
        case TimeoutError():
            return "the server did not respond", True
        case OSError(strerror=str(text)):
            return f"cannot reach the server: {text}", True
        case ImportError():
            return f"the controller cannot import {error.name}; reinstall FLURM with its dependencies", True
    return f"the request failed ({type(error).__name__})", isinstance(error, OSError)


def _plain(message: Request) -> str:
    return "\n".join([*message["facts"], *([""] if message["output"] else []), *message["output"]])


def _code_block(lines: list[str]) -> str:
    """Quote output. A zero-width space keeps its backticks from ending the block."""
    return "\n```\n" + re.sub("`(?=`)", "`\u200b", "\n".join(lines)) + "\n```" if lines else ""


def _escape_markdown(text: str) -> str:
    return re.sub(r"[\\`*_~|\[\]<>#]", r"\\\g<0>", text)


def _slack(request: Request, options: Request) -> tuple[Any, Request]:
    from apprise.plugins.slack import NotifySlack

    fields, message = request["fields"], request["message"]
    plugin: Any = NotifySlack(
        token_a=fields["team"], token_b=fields["bot"], token_c=fields["token"], use_blocks=True, include_image=False,
        include_footer=False, **options,
    )  # fmt: skip
    plugin.webhook_url = f"{request['origin']}/services"
    # A phone's alert shows only the top-level text, for which Apprise has no option.
    alert, post = {"text": html.escape(message["title"], quote=False), "mrkdwn": False}, plugin._send
    plugin._send = lambda url, payload: post(url, payload | alert)
    output = [html.escape(line, quote=False) for line in message["output"]]
    while sum(map(len, output)) > 2000:  # A block holds 3,000 characters, and escapes can make the text longer.
        del output[0]
    body = html.escape("\n".join(message["facts"]), quote=False) + _code_block(output)
    return plugin, {"body": body, "body_format": "markdown"}


def _discord(request: Request, options: Request) -> tuple[Any, Request]:
    from apprise.plugins.discord import NotifyDiscord

    fields, message = request["fields"], request["message"]
    plugin = NotifyDiscord(
        fields["id"], fields["token"], avatar=False, thread=fields.get("thread_id"), parse=False, **options
    )
    plugin.notify_url = f"{request['origin']}/api/webhooks"
    text = f"**{_escape_markdown(message['title'])}**\n" + _escape_markdown("\n".join(message["facts"]))
    output = message["output"]
    while output and len(text + _code_block(output)) > plugin.body_maxlen:
        del output[0]
    return plugin, {"body": text + _code_block(output), "body_format": "markdown"}


def _teams(request: Request, options: Request) -> tuple[Any, Request]:
    from apprise.plugins.workflows import NotifyWorkflows

    def escape(text: str) -> str:
        return _escape_markdown(text.replace("<", "\0")).replace("\0", "<\u200b")  # <at>NAME</at> is a mention.

    fields, message = request["fields"], request["message"]
    plugin = NotifyWorkflows(
        fields["workflow"], fields["sig"], include_image=False, power_automate="direct" in fields,
        routing_id=fields.get("route"), version=fields.get("api-version"), host=request["host"], port=request["port"],
        **options,
    )  # fmt: skip
    body = "\n\n".join(map(escape, [*message["facts"], *message["output"]]))
    return plugin, {"title": escape(message["title"]), "body": body, "body_format": "markdown"}


def _ntfy(request: Request, options: Request) -> tuple[Any, Request]:
    from apprise.plugins.ntfy import NotifyNtfy

    fields, message = request["fields"], request["message"]
    login = {"user": fields.get("user"), "password": fields.get("password")}
    if login["password"] and not login["user"]:
        login = {"auth": "token", "token": login["password"]}
    plugin = NotifyNtfy(
        [fields["topic"]], mode="private", include_image=False, host=request["host"], port=request["port"],
        secure=request["scheme"] == "https", **login, **options,
    )  # fmt: skip
    while len(_plain(message).encode()) > 4096 and message["output"]:  # The server's limit is in bytes.
        del message["output"][0]
    return plugin, {"title": message["title"], "body": _plain(message), "body_format": "text"}


PLUGINS: dict[str, Callable[[Request, Request], tuple[Any, Request]]] = {
    "slack": _slack, "discord": _discord, "teams": _teams, "ntfy": _ntfy,
}  # fmt: skip
"""For each service, a function that returns its plugin, and the message with users' text escaped for it."""


def _post(request: Request) -> None:
    import apprise

    logging.getLogger("apprise").addHandler(recorder := _CauseRecorder())
    _end_attempt_on_refusal()
    asset = apprise.AppriseAsset(app_id="FLURM", app_desc="FLURM", http_redirects=False)
    options = {"asset": asset, "redirect": False, "cto": CONNECT_TIMEOUT_S, "rto": RESPONSE_TIMEOUT_S}
    plugin, content = PLUGINS[request["service"]](request, options)
    content["body_format"] = apprise.NotifyFormat(content["body_format"])
    if not plugin.send(notify_type=apprise.NotifyType(request["message"]["level"]), **content):
        raise DeliveryError(*_describe(recorder.cause))


def _compose_mail(message: Request, sender: str, recipient: str) -> str:
    mail, domain = MIMEText(_plain(message), "plain", "utf-8"), sender.partition("@")[2]
    mail["Subject"] = Header(message["title"], "utf-8", header_name="Subject").encode()
    mail["From"], mail["To"], mail["Date"] = f"FLURM <{sender}>", recipient, formatdate(localtime=True)
    mail["Message-ID"] = f"<{message['id']}@{domain}>" if message["id"] else make_msgid(domain=domain)
    mail["Auto-Submitted"] = "auto-generated"
    return mail.as_string()


def _send_mail(request: Request) -> None:
    fields, address, tls = (
        request["fields"],
        (request["host"].strip("[]"), request["port"]),
        ssl.create_default_context(),
    )
    server = (
        smtplib.SMTP_SSL(*address, timeout=SMTP_GREETING_TIMEOUT_S, context=tls)
        if request["scheme"] == "smtps"
        else smtplib.SMTP(*address, timeout=SMTP_GREETING_TIMEOUT_S)
    )
    if request["scheme"] == "smtp+starttls":
        server.starttls(context=tls)
    if "user" in fields:
        server.login(fields["user"], fields["password"])
    assert server.sock is not None
    server.sock.settimeout(SMTP_TRANSACTION_TIMEOUT_S)
    server.sendmail(fields["from"], [fields["to"]], _compose_mail(request["message"], fields["from"], fields["to"]))
    with contextlib.suppress(OSError):  # The server has accepted the mail, whatever it does next.
        server.sock.settimeout(SMTP_QUIT_TIMEOUT_S)
        server.quit()


def send(request: Request) -> tuple[str, bool]:
    """Send the message, and return the error, which is empty on success, and whether to retry."""
    try:
        restrict_connections(request["host"].strip("[]"), request["port"])
        (_send_mail if request["service"] == "mail" else _post)(request)
    except DeliveryError as error:
        return error.args[0], error.args[1]
    except Exception as error:
        return _describe(error)
    return "", False


def main() -> None:
    """Limit this process, which may outlive the controller, and serve the request on standard input."""
    request = json.load(sys.stdin)
    signal.alarm(int(request["timeout_s"]) + 5)
    os.nice(5)
    if sys.platform == "linux" and resource.getrlimit(resource.RLIMIT_DATA)[1] == resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    print(json.dumps(send(request)))


if __name__ == "__main__":
    main()
