"""Tests that replay the recorded requests of Slurm-web's agent on one connection, as the agent sends them."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from tests.support.rest.http_client import HttpResponse, RestClient
from tests.support.rest.json_diff import diff_json
from tests.support.rest.known_differences import is_known_difference
from tests.support.rest.server import OWNER
from tests.support.rest.slurmrestd_sandbox import VERSIONS
from tests.thorough import thorough_only

RECORDED = json.loads((Path(__file__).parents[2] / "data/rest/slurm-web-agent.json").read_text())
AGENT_VERSIONS = {41, 42, 43, 44}


def replay_requests(client: RestClient, user: str, version: int = 44) -> Iterator[tuple[str, HttpResponse]]:
    """Send each distinct recorded request and yield (path, response)."""
    headers = RECORDED["headers"] | {"X-SLURM-USER-NAME": user, "X-SLURM-USER-TOKEN": client.token}
    with contextlib.closing(client.connection()) as connection:
        for request in dict.fromkeys(RECORDED["requests"]):
            method, path = request.replace("v0.0.44", f"v0.0.{version}").split()
            connection.request(method, path, headers=headers)
            reply = connection.getresponse()
            yield path, HttpResponse(reply.status, reply.read().decode(), reply.headers)


def test_responses_have_the_format_that_agent_requires(server):
    for path, response in replay_requests(server.client(), OWNER):
        is_missing = path.startswith("/slurm/") and ("/job/" in path or path.endswith(("/n4", "/none")))
        assert (response.status, response.headers["Content-Type"]) == (
            404 if is_missing else 200,
            "application/json",
        ), path
        assert (len(response.json["errors"]), "warnings" in response.json) == (is_missing, True)


@thorough_only
def test_responses_match_slurmrestd(site):
    unexpected = {}
    for version in AGENT_VERSIONS & set(VERSIONS[site.release]):
        replays = (replay_requests(client, "root", version) for client in (site.via_slurmrestd(), site.via_flurm()))
        for (path, expected), (_, actual) in zip(*replays, strict=True):
            if path.endswith("/node/none"):  # The agent converts slurmrestd's error into a 404.
                assert (bool(expected.json["errors"]), actual.status) == (True, 404)
                continue
            assert (actual.status, actual.headers["Content-Type"]) == (
                expected.status,
                expected.headers["Content-Type"],
            ), path
            for field, *values in diff_json(expected.json, actual.json):
                if not is_known_difference(field, *values, f"{site.release} {path}"):
                    unexpected.setdefault(field, (path, str(values)[:300]))
    assert unexpected == {}
