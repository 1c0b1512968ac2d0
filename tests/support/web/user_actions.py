"""Log in to the web UI of a running cluster, submit jobs and wait for pages to change."""

import contextlib
import os
import pwd
import re
from pathlib import Path

from protocol.constants import MessageType
from protocol.messages import TokenRequest
from tests.support.web.harness import TIMEOUT_S, WebClient

CURRENT_USER = pwd.getpwuid(os.getuid())


def log_in_as(cluster, name: str) -> WebClient:
    token = cluster.client.request(MessageType.REQUEST_AUTH_TOKEN, TokenRequest(3600, name)).token
    return WebClient(cluster.http_port, token)


def submit_form(client: WebClient, directory: Path, script: str, **fields: str) -> int:
    """Submit a script through the submit form and return the job ID."""
    response = client.post("/submit", {"script": script, "chdir": str(directory), "mem": "200M", **fields})
    assert response.status == 303, response.text
    return int(response.headers["Location"].removeprefix("/jobs/"))


def await_page_text(cluster, client: WebClient, path: str, pattern: str) -> str:
    """Reload a page until its text matches `pattern`, and return that text."""

    def matches():
        latest[:] = [client.get(path).text]
        return re.search(pattern, latest[0])

    latest = []
    with contextlib.suppress(AssertionError):
        cluster.wait_until(pattern, matches, TIMEOUT_S)
    assert re.search(pattern, latest[0]), latest[0]
    return latest[0]
