"""Makes one attempt to deliver a message, in a process that can reach only the destination's host and port.

The controller does not import Apprise. A separate process keeps that work off the leader's interpreter, and a deadline
can end it whatever the server does. It gets the secret on standard input, and no proxy settings.
"""

import json
import os
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

from flurm.config import Config, notifications
from flurm.controller.webhooks.transport import read_private_file
from flurm.core.records.notifications import Destination
from flurm.util.interpreter import package_environment

TIMEOUT_S, MAIL_TIMEOUT_S = 60.0, 1800.0
"""The limits on a whole attempt. The sender has shorter ones for each step."""
_SENDER = Path(__file__).with_name("apprise_sender.py")


class Message(NamedTuple):
    """The plain text of a notification. `level` is `info`, `success`, `warning` or `failure`."""

    title: str
    level: str
    facts: tuple[str, ...]
    output: tuple[str, ...] = ()
    id: str = ""
    """The ID that every attempt of every leader uses, so that a mail server can discard a duplicate."""


class Result(NamedTuple):
    """The result of an attempt. The error is empty on success, and quotes neither a secret nor the server."""

    error: str = ""
    may_retry: bool = False


def send(config: Config, destination: Destination, message: Message) -> Result:
    """Send a message if the configuration still allows its destination. Blocks until the attempt has ended."""
    if problem := notifications.find_problem(config, destination.service, destination.origin):
        return Result(problem)
    timeout_s = MAIL_TIMEOUT_S if destination.service == notifications.MAIL else TIMEOUT_S
    try:
        request = _build_request(config, destination) | {"message": message._asdict(), "timeout_s": timeout_s}
        sender = subprocess.run(
            [sys.executable, "-P", _SENDER], input=json.dumps(request).encode(), stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL, env=_sender_environment(), cwd="/", timeout=timeout_s, check=True,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        return Result(f"the server did not finish its response within {timeout_s:.0f} s", may_retry=True)
    except subprocess.CalledProcessError as error:
        return Result(f"the process that sends notifications ended with status {error.returncode}", may_retry=True)
    except OSError as error:
        return Result(str(error), may_retry=True)
    return Result(*json.loads(sender.stdout))


def _build_request(config: Config, destination: Destination) -> dict[str, Any]:
    """Return the server and the fields for the sender. Raises OSError."""
    origin, fields = destination.origin, destination.secret.values
    if destination.service == notifications.MAIL:
        fields = {"to": f"{fields['mailbox']}@{origin}", "from": config.notify_mail_from or ""}
        origin = config.notify_mail_server or ""
        if path := config.notify_mail_login_file:
            lines = read_private_file(path, "notify_mail_login_file").decode(errors="replace").splitlines()
            if len(lines) != 2:
                raise OSError(
                    f"notify_mail_login_file {path} is invalid: expected a user name and a password on two lines"
                )
            fields["user"], fields["password"] = lines
    endpoint = notifications.parse_endpoint(origin)
    return {"service": destination.service, "origin": origin, **endpoint._asdict(), "fields": fields}


def _sender_environment() -> dict[str, str]:
    """Return an environment that trusts the same certificates as webhooks do, and has no credentials for HTTP."""
    environment, paths = package_environment() | {"NETRC": os.devnull}, ssl.get_default_verify_paths()
    if authorities := paths.cafile or paths.capath:
        environment["REQUESTS_CA_BUNDLE"] = authorities
    return environment | {name: os.environ[name] for name in ("SSL_CERT_FILE", "SSL_CERT_DIR") if name in os.environ}
