"""What each service receives from the process that sends a notification, and what that process refuses to do."""

import base64
import json
import socket
import subprocess
import sys
from urllib.parse import parse_qs, urlsplit

import pytest

from flurm.config import Config
from flurm.config.notifications import parse_target
from flurm.controller.notifications import apprise_sender, transport
from flurm.controller.notifications.transport import Message, Result
from flurm.core.records.notifications import Destination, Secret
from tests.support.controller.notification_services import PATHS, TOKEN, http_service, mail_service, make_certificate
from tests.thorough import thorough_only

MESSAGE = Message("Job 7 (träin) failed", "failure", ("It exited with code 3.",), ("loss 0.5", "Traceback"))
PLAIN_TEXT = "It exited with code 3.\n\nloss 0.5\nTraceback"
MARKUP = "<!channel> @everyone <at>bob</at> [x](y) ```"


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tls")
    return make_certificate(directory), str(directory / "cert")


@pytest.fixture
def tls(certificate, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", certificate[1])
    return certificate[0]


@pytest.fixture
def service(tls):
    with http_service(tls) as server:
        yield server


@pytest.fixture
def other():
    """A server that is not allowed."""
    with http_service() as server:
        yield server


def send(name: str, target: str, message: Message = MESSAGE, **settings) -> Result:
    origin, fields = parse_target(name, target)
    config = Config(**{"notify_allow": (f"{name}={origin}",), **settings})
    return transport.send(config, Destination(name, name, origin, Secret(fields)), message)


def deliver(service, name: str, message: Message = MESSAGE):
    assert send(name, service.url(name), message) == Result()
    (request,) = service.attempts
    assert request.headers["Content-Type"].startswith("application/json")
    return request


def send_mail(mailbox, scheme: str = "smtp", **settings) -> Result:
    server = f"{scheme}://127.0.0.1:{mailbox.port}"
    return send("mail", "a.b+c@lab.test", notify_mail_server=server, notify_mail_from="flurm@lab.test", **settings)


def test_slack_receives_the_title_as_top_level_text_and_the_rest_as_a_block(service):
    request = deliver(service, "slack")
    assert request.path == PATHS["slack"]
    assert (request.body["text"], request.body["mrkdwn"]) == (MESSAGE.title, False)
    assert request.body["attachments"][0]["blocks"] == [
        {
            "type": "section",
            "text": {"type": "mrkdwn", "text": "It exited with code 3.\n```\nloss 0.5\nTraceback\n```"},
        },
    ]


def test_discord_receives_content_that_mentions_nobody(service):
    request = deliver(service, "discord")
    assert request.path == PATHS["discord"]
    assert request.body["content"] == f"**{MESSAGE.title}**\nIt exited with code 3.\n```\nloss 0.5\nTraceback\n```"
    assert not any(request.body["allowed_mentions"].values()) and request.body["allowed_mentions"]["parse"] == []


def test_teams_receives_an_adaptive_card(service):
    request = deliver(service, "teams")
    sent, given = urlsplit(request.path), urlsplit(PATHS["teams"])
    assert (sent.path, parse_qs(sent.query)) == (given.path, parse_qs(given.query))
    (attachment,) = request.body["attachments"]
    assert (request.body["type"], attachment["contentType"]) == ("message", "application/vnd.microsoft.card.adaptive")
    assert attachment["content"]["type"] == "AdaptiveCard"
    assert [(block["type"], block["text"]) for block in attachment["content"]["body"]] == [
        ("TextBlock", MESSAGE.title),
        ("TextBlock", "It exited with code 3.\n\nloss 0.5\n\nTraceback"),
    ]


def test_ntfy_receives_json_at_its_root(service):
    request = deliver(service, "ntfy")
    assert (request.path, request.body) == ("/", {"topic": TOKEN, "title": MESSAGE.title, "message": PLAIN_TEXT})
    assert "Authorization" not in request.headers


def test_mail_server_receives_plain_text():
    with mail_service() as mailbox:
        assert send_mail(mailbox) == Result()
    ((sender, recipients, mail),) = mailbox.mails
    assert (sender, recipients, mail["Subject"]) == ("flurm@lab.test", ["a.b+c@lab.test"], MESSAGE.title)
    assert (mail.get_content_type(), mail.get_content().splitlines()) == ("text/plain", PLAIN_TEXT.splitlines())


@pytest.mark.parametrize("address", ["flurm@head1", "o'brien@lab.test", "_r&d=x@a.b"])
def test_every_accepted_address_can_send_and_receive(address):
    with mail_service() as mailbox:
        server = f"smtp://127.0.0.1:{mailbox.port}"
        assert send("mail", address, notify_mail_server=server, notify_mail_from=address) == Result()
    ((sender, recipients, mail),) = mailbox.mails
    assert (sender, recipients, mail["From"], mail["To"]) == (address, [address], f"FLURM <{address}>", address)


def test_title_cannot_add_a_mail_header():
    title = "=?utf-8?q?=0ABcc:_x?= \nBcc: b@lab.test " + "long " * 40
    with mail_service() as mailbox:
        settings = {"notify_mail_server": f"smtp://127.0.0.1:{mailbox.port}", "notify_mail_from": "flurm@lab.test"}
        assert send("mail", "a@lab.test", MESSAGE._replace(title=title), **settings) == Result()
    assert "Bcc" not in mailbox.mails[0][2]


@thorough_only
def test_mail_counts_as_sent_if_the_relay_accepts_it_late_and_ignores_quit():
    with mail_service() as mailbox:
        mailbox.delay_s, mailbox.answers_quit = 12, False
        assert send_mail(mailbox) == Result()


@pytest.mark.parametrize(
    ("name", "status"),
    [("ntfy", 307), *(pytest.param(name, status, marks=thorough_only) for name in PATHS for status in (302, 308))],
)
def test_redirect_is_not_followed(service, other, name, status):
    service.status, service.location = status, other.url(name)
    assert send(name, service.url(name)) == Result(
        f"the server returned a redirect (HTTP {status}), which is not followed"
    )
    assert (len(service.attempts), other.attempts) == (1, [])


def test_nothing_is_sent_to_a_host_that_is_no_longer_allowed(service, other):
    result = send("ntfy", other.url("ntfy"), notify_allow=(f"ntfy={service.origin}", f"slack={other.origin}"))
    assert "does not allow ntfy" in result.error and not result.may_retry
    assert other.attempts == []


@pytest.mark.parametrize("call", ["create_connection", "socket().connect"])
def test_sender_process_reaches_only_its_destination(service, other, call):
    code = f"""
import runpy, socket
runpy.run_path({apprise_sender.__file__!r})["restrict_connections"]("127.0.0.1", {service.server_port})
for port in {service.server_port}, {other.server_port}:
    socket.{call}(("127.0.0.1", port))
    print(port)"""
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert result.stdout == f"{service.server_port}\n" and "not the destination" in result.stderr


@thorough_only
def test_proxy_and_netrc_of_the_controller_are_ignored(service, other, tmp_path, monkeypatch):
    (tmp_path / ".netrc").write_text("default login root password hunter2\n")
    for name, value in (("HTTPS_PROXY", other.origin), ("NO_PROXY", ""), ("NETRC", f"{tmp_path}/.netrc")):
        monkeypatch.setenv(name, value)
    assert "Authorization" not in deliver(service, "ntfy").headers
    assert other.attempts == []


@thorough_only
@pytest.mark.parametrize("name", ["slack", "discord", "teams"])
def test_markup_in_names_and_output_stays_text(service, name):
    body = deliver(service, name, Message(MARKUP, "info", ("fact",), (MARKUP,))).body
    if name == "slack":
        assert "<" not in json.dumps(body) and body["attachments"][0]["blocks"][0]["text"]["text"].count("```") == 2
    elif name == "discord":
        assert body["content"].count("```") == 2 and "[x](y)" not in body["content"].partition("```")[0]
    else:
        assert not any(text in json.dumps(body) for text in ("<at>", "[x](y)", "mention"))


@thorough_only
@pytest.mark.parametrize(
    ("name", "character", "measure", "limit"),
    [
        ("slack", "<", lambda body: len(body["attachments"][0]["blocks"][0]["text"]["text"]), 3000),
        ("discord", "x", lambda body: len(body["content"]), 2000),
        ("ntfy", "€", lambda body: len(body["message"].encode()), 4096),
    ],
)
def test_long_output_loses_its_first_lines_to_the_limit_of_the_service(service, name, character, measure, limit):
    body = deliver(service, name, MESSAGE._replace(output=(*[character * 300] * 9, "last line"))).body
    assert measure(body) <= limit and "last line" in json.dumps(body)


@thorough_only
@pytest.mark.parametrize(
    ("login", "header"), [(":tk_1", "Bearer tk_1"), ("al:p%40ss", f"Basic {base64.b64encode(b'al:p@ss').decode()}")]
)
def test_ntfy_login_is_sent(service, login, header):
    assert send("ntfy", service.url("ntfy").replace("://", f"://{login}@")) == Result()
    assert service.attempts[0].headers["Authorization"] == header


@thorough_only
@pytest.mark.parametrize(("status", "may_retry"), [(404, False), (429, True), (503, True)])
def test_http_error_decides_whether_to_retry(service, status, may_retry):
    service.status = status
    assert send("discord", service.url("discord")) == Result(f"the server returned HTTP {status}", may_retry)


@thorough_only
def test_connection_errors_are_explained_without_the_url(service, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        result = send("slack", f"http://127.0.0.1:{closed.getsockname()[1]}{PATHS['slack']}")
    assert result == Result("cannot reach the server: Connection refused", may_retry=True)
    monkeypatch.delenv("SSL_CERT_FILE")
    assert send("slack", service.url("slack")) == Result("the server's certificate is not trusted", may_retry=True)


@thorough_only
def test_attempt_ends_at_its_deadline(service, monkeypatch):
    monkeypatch.setattr(transport, "TIMEOUT_S", 2)
    service.is_open.clear()
    assert send("ntfy", service.url("ntfy")) == Result("the server did not finish its response within 2 s", True)


@thorough_only
@pytest.mark.filterwarnings("ignore:Session.login_data", "ignore:Requiring AUTH")
@pytest.mark.parametrize("scheme", ["smtps", "smtp+starttls"])
def test_mail_login_comes_from_a_private_file_and_needs_tls(tls, tmp_path, scheme):
    from aiosmtpd.smtp import AuthResult

    def authenticate(server, session, envelope, mechanism, login):
        return AuthResult(success=tuple(login) == (b"flurm@lab.test", b"hunter 2"), handled=False)

    (path := tmp_path / "login").write_text("flurm@lab.test\nhunter 2\n")
    options = {"ssl_context": tls, "auth_require_tls": False} if scheme == "smtps" else {"tls_context": tls}
    with mail_service(authenticator=authenticate, auth_required=True, **options) as mailbox:
        path.chmod(0o644)
        assert "open to all users" in send_mail(mailbox, scheme, notify_mail_login_file=str(path)).error
        path.chmod(0o600)
        assert "needs an encrypted" in send_mail(mailbox, notify_mail_login_file=str(path)).error
        assert send_mail(mailbox, scheme, notify_mail_login_file=str(path)) == Result()
        path.write_text("flurm@lab.test\nwrong\n")
        assert send_mail(mailbox, scheme, notify_mail_login_file=str(path)) == Result("the mail server returned 535")
    assert len(mailbox.mails) == 1


@thorough_only
@pytest.mark.parametrize(("code", "may_retry"), [(451, True), (554, False)])
def test_smtp_error_decides_whether_to_retry(code, may_retry):
    with mail_service() as mailbox:
        mailbox.reply = f"{code} no"
        assert send_mail(mailbox) == Result(f"the mail server returned {code}", may_retry)
