"""The web UI's notes on the safety of work, in a lab of three machines of which one loses power."""

import json
import re

import pytest

from tests.support.hosts.machines import Machines
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.support.web.harness import PageResponse
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]


class Curl:
    """A user's browser on a machine."""

    def __init__(self, host, user):
        self._host, self._user = host, user
        self.url, token = host.check("flurm login", user).strip().split("/login#")
        self._curl = f"curl -sSk --noproxy '*' --cookie /tmp/{user}.jar --cookie-jar /tmp/{user}.jar"
        host.check(f"{self._curl} -H 'Origin: {self.url}' -d token={token} {self.url}/login", user)

    def get(self, path, rest=""):
        return self._host.check(f"{self._curl} '{self.url}{path}' {rest}", self._user)

    def status(self, path):
        return int(self.get(path, "-o /dev/null -w '%{http_code}'"))

    def wait_for(self, path, pattern):
        return wait_until(lambda: re.search(pattern, PageResponse(200, None, self.get(path)).text), TIMEOUT_S)


def has_files(holder):
    """Return whether a host has more of job 1 than the first generation of a copy, which is empty."""
    return any(json.loads(head.read_text())["pages"] for head in holder.path(STORE).glob("job-1-*/head"))


def test_pages_follow_the_loss_of_a_machine_and_results_come_from_the_copy():
    with Network(has_slurm=False) as network:
        lab = Machines(network, "one", "two", "three")
        lab.wait_for_voters("one", "one", "two", "three")
        lab["one"].check("mkdir ~/p && cd ~/p && echo 'echo 0.93 > score; sleep 600' > job.sh", "alice")
        lab["one"].check("cd ~/p && flurm submit --sync -w three -J train sh job.sh", "alice")
        alice, bob, root = (Curl(lab["one"], name) for name in ("alice", "bob", "root"))
        alice.wait_for("/", "1 machine may fail: 3 of 3 controllers are working")
        alice.wait_for("/jobs/1", "Files on three copy on (one|two) made")
        assert alice.get("/jobs/1/files?path=score", "| tar -xO score") == "0.93\n"
        assert bob.status("/jobs/1/files?path=score") == 403 and "Files on" not in bob.get("/jobs/1")
        root.wait_for("/users", "alice 1 ")
        assert alice.status("/users") == 404

        wait_until(lambda: has_files(lab["one"]) or has_files(lab["two"]), TIMEOUT_S)
        lab["three"].power_off()
        alice.wait_for("/", "no machine may fail: 2 of 3 .* Only one copy: 1 train")
        bob.wait_for("/", "Only one copy: 1 train")  # All users see the queue.
        alice.wait_for("/jobs/1", "three is down")
        archive = alice.get("/jobs/1/files?path=score", "| tar -xO")
        assert archive.startswith("0.93\nthree is off or unreachable, so this is the copy on ")
