"""The parsing of users' notification URLs and of the allow list. Nothing here opens a connection."""

import pytest

from flurm.config import Config
from flurm.config.notifications import find_problem, is_allowed, parse_allow_list, parse_mail_server, parse_target

TEAMS = "/workflows/0a1b/triggers/manual/paths/invoke?api-version=2016-06-01&sp=%2Ftriggers%2Fmanual%2Frun&sv=1.0"


@pytest.mark.parametrize(
    ("service", "text", "origin", "fields"),
    [
        ("slack", "https://hooks.slack.com/services/T1/B2/x3", "https://hooks.slack.com",
            {"team": "T1", "bot": "B2", "token": "x3"}),
        ("discord", "https://discord.com/api/webhooks/1/a-_b?thread_id=5", "https://discord.com",
            {"id": "1", "token": "a-_b", "thread_id": "5"}),
        ("teams", f"https://prod-1.westus.logic.azure.com:443{TEAMS}&sig=a_b", "https://prod-1.westus.logic.azure.com",
            {"workflow": "0a1b", "api-version": "2016-06-01", "sp": "/triggers/manual/run", "sv": "1.0", "sig": "a_b"}),
        ("ntfy", "HTTPS://:tk_1@NTFY.sh/Topic/", "https://ntfy.sh", {"topic": "Topic", "password": "tk_1"}),
        ("mail", "A.b+c@Lab.test", "lab.test", {"mailbox": "A.b+c"}),
    ],
)  # fmt: skip
def test_target_is_split_and_allowed_by_the_name_of_its_service(service, text, origin, fields):
    assert parse_target(service, text) == (origin, fields)
    assert is_allowed((service,), service, origin) and not is_allowed((), service, origin)


@pytest.mark.parametrize(
    ("service", "text"),
    [
        ("ntfy", ""),
        ("ntfy", "SECRET"),
        ("ntfy", "ntfy://a.test/SECRET"),
        ("ntfy", "file:///SECRET"),
        ("ntfy", "https://a.test/SECRET?attach=/etc/passwd"),
        ("ntfy", "https://a.test/SECRET?redirect=yes"),
        ("ntfy", "https://a.test/SECRET/../admin"),
        ("ntfy", "https://a.test/SECRET#x"),
        ("ntfy", "https://a.test/SECRET\n"),
        ("ntfy", "https://a.test@b.test/SECRET"),
        ("ntfy", "https://a.test\\@b.test/SECRET"),
        ("ntfy", "https://u:p%0d%0a@a.test/SECRET"),
        ("ntfy", "https://*.a.test/SECRET"),
        ("ntfy", "https://ntfy.ſh/SECRET"),
        ("ntfy", "https://a.test:0/SECRET"),
        ("ntfy", "https://a.test:65536/SECRET"),
        ("slack", "https://u:p@a.test/services/T/B/SECRET"),
        ("slack", "https://a.test/services/T/B/SECRET?template=/etc/passwd"),
        ("slack", "https://a.test/services/T/B/" + "SECRET" * 400),
        ("discord", "https://a.test/api/webhooks/1/SECRET?thread_id=x"),
        ("teams", f"https://a.test{TEAMS}"),
        ("teams", f"http://a.test{TEAMS}&sig=SECRET"),
        ("mail", "SECRET@a.test,b@b.test"),
        ("mail", "SECRET%b.test@a.test"),
        ("mail", "SECRET@a.test\r\nBcc: b@b.test"),
        ("json", "https://a.test/SECRET"),
    ],
    ids=lambda value: value[:50],
)
def test_anything_else_is_refused_without_quoting_it(service, text):
    with pytest.raises(ValueError) as error:
        parse_target(service, text)
    assert "SECRET" not in str(error.value)


@pytest.mark.parametrize(
    ("service", "origin", "expected"),
    [
        ("ntfy", "https://a.test", True),
        ("ntfy", "http://a.test", False),
        ("ntfy", "https://a.test:8443", False),
        ("ntfy", "https://a.test.b.test", False),
        ("ntfy", "https://ntfy.sh", False),
        ("slack", "https://a.test", False),
        ("teams", "https://x.y.b.test", True),
        ("teams", "https://b.test", False),
        ("teams", "https://xb.test", False),
        ("mail", "lab.test", True),
        ("mail", "x.lab.test", False),
    ],
)
def test_entry_allows_one_service_at_one_scheme_host_and_port(service, origin, expected):
    allow = parse_allow_list("ntfy=https://A.test:443/, teams=https://*.b.test,mail=lab.test")
    assert is_allowed(allow, service, origin) is expected


@pytest.mark.parametrize(
    "entry", ["irc", "ntfy=", "ntfy=a.test", "ntfy=https://*", "ntfy=https://a.test/t", "mail=a@b"]
)
def test_invalid_entry_is_rejected(entry):
    with pytest.raises(ValueError, match="expected"):
        parse_allow_list([entry])


def test_mail_server_has_no_password():
    assert parse_mail_server("SMTP+STARTTLS://a.test:587") == "smtp+starttls://a.test"
    with pytest.raises(ValueError, match="expected smtp://HOST"):
        parse_mail_server("smtps://user:password@a.test")


def test_nothing_is_allowed_by_default_and_the_error_has_the_command():
    assert find_problem(Config(), "ntfy", "https://ntfy.sh").endswith("`flurm config set notify_allow 'ntfy'`")
    problem = find_problem(Config(notify_allow=("mail",)), "ntfy", "http://a.test")
    assert problem.endswith("notify_allow 'mail,ntfy=http://a.test'`")
    assert "no mail server" in find_problem(Config(notify_allow=("mail",)), "mail", "lab.test")
