"""The requests that Slurm-web's agent was recorded to make, sent again as it sends them: on one connection."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from tests.rest.comparing import differences
from tests.rest.doors import Answer, Door
from tests.rest.served import OWNER
from tests.rest.site import VERSIONS
from tests.rest.test_beside_slurmrestd import is_explained
from tests.thorough import thorough_only

RECORDED = json.loads((Path(__file__).parents[1] / "data/rest/slurm-web-agent.json").read_text())
ITS_VERSIONS = {41, 42, 43, 44}


def replayed(door: Door, user: str, version: int = 44) -> Iterator[tuple[str, Answer]]:
    headers = RECORDED["headers"] | {"X-SLURM-USER-NAME": user, "X-SLURM-USER-TOKEN": door.token}
    with contextlib.closing(door.connection()) as connection:
        for request in dict.fromkeys(RECORDED["requests"]):
            method, path = request.replace("v0.0.44", f"v0.0.{version}").split()
            connection.request(method, path, headers=headers)
            found = connection.getresponse()
            yield path, Answer(found.status, found.read().decode(), found.headers)


def test_each_is_answered_in_the_form_that_the_agent_insists_on(served):
    for path, answer in replayed(served.door(), OWNER):
        is_missing = path.startswith("/slurm/") and ("/job/" in path or path.endswith(("/n4", "/none")))
        assert (answer.status, answer.headers["Content-Type"]) == (404 if is_missing else 200, "application/json"), path
        assert (len(answer.json["errors"]), "warnings" in answer.json) == (is_missing, True)


@thorough_only
def test_each_is_answered_as_by_slurmrestd(site):
    found = {}
    for version in ITS_VERSIONS & set(VERSIONS[site.release]):
        both = (replayed(door, "root", version) for door in (site.theirs(), site.ours()))
        for (path, theirs), (_, ours) in zip(*both, strict=True):
            if path.endswith("/node/none"):  # the agent makes a 404 of slurmrestd's error
                assert (bool(theirs.json["errors"]), ours.status) == (True, 404)
                continue
            assert (ours.status, ours.headers["Content-Type"]) == (theirs.status, theirs.headers["Content-Type"]), path
            for place, *values in differences(theirs.json, ours.json):
                if not is_explained(place, *values, f"{site.release} {path}"):
                    found.setdefault(place, (path, str(values)[:300]))
    assert found == {}
