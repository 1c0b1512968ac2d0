"""Notifications in a lab without a shared file system, received by mocks on each controller's loopback."""

import json
import re

import pytest

from tests.support.controller import notification_services
from tests.support.controller.notification_services import PATHS, TOKEN
from tests.support.hosts.gpu_lab import GpuLab
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.transcripts import ROOT, parse_examples, read_section
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
ORIGIN = "http://127.0.0.1:8099"
ADD = f"echo {ORIGIN}{PATHS['slack']} | flurm notify add slack"
ON_GPU2 = "-w gpu2 -o /var/lib/scratch/%j"
"""Options of a job whose output only gpu2 has."""


class Channel:
    """A mock of Slack on a controller."""

    def __init__(self, host):
        self._path, self._seen = host.path("/run/received"), 0
        host.spawn(f"PYTHONPATH={ROOT} python -m {notification_services.__name__} 8099", "/run/received")
        wait_until(lambda: host.run(": > /dev/tcp/127.0.0.1/8099").exit == 0, TIMEOUT_S)

    @property
    def has_news(self):
        return self._path.read_text().count("\n") > self._seen

    def next(self):
        """Wait for the next message, and return its text."""
        wait_until(lambda: self.has_news, TIMEOUT_S)
        body, self._seen = json.loads(self._path.read_text().splitlines()[self._seen]), self._seen + 1
        return "\n".join([body["text"], *(block["text"]["text"] for block in body["attachments"][0]["blocks"])])


@pytest.fixture(scope="module")
def site():
    with GpuLab.create() as lab:
        lab.nodes["gpu2"].check("mkdir -m 1777 /var/lib/scratch; umask 077; echo private > /var/lib/scratch/root-only")
        yield lab, Channel(lab.controller)


@pytest.fixture
def lab(site):
    """The lab, in which alice has a destination."""
    lab = site[0]
    lab.controller.check(f"flurm config set notify_allow slack={ORIGIN}")
    lab.check(ADD, "alice")
    yield lab
    lab.check("flurm notify remove slack", "alice")


@pytest.fixture
def channel(site):
    return site[1]


def test_settings_in_the_manual_are_accepted_and_a_refusal_names_the_one_that_is_missing(site):
    ctl = site[0].controller
    # No user has a destination, so nothing is sent.
    for commands in re.findall(r"(?s)```bash\n(.*?)```", (ROOT / "docs/administration/notifications.md").read_text()):
        ctl.check(commands)
    ctl.check("flurm config set notify_allow slack,discord,teams,ntfy")
    ctl.check("for key in allow mail_from mail_server; do flurm config unset notify_$key; done")
    allow = ctl.run(ADD, "alice").stderr.split("`")[1]
    assert allow == f"flurm config set notify_allow 'slack={ORIGIN}'" and ctl.run(allow, "alice").exit


def test_commands_of_the_user_guide(site, channel):
    lab = site[0]
    (allow, _), (commands, _) = parse_examples(read_section("docs/user-guide/batch-jobs.md", "Notifications"))
    lab.controller.check(allow.removeprefix("sudo "))
    lab.controller.check(f"flurm config set notify_allow slack={ORIGIN}")  # Only the mock may be contacted.
    lab.check(r"printf '#!/bin/sh\nexit 1\n' > train.sh", "alice")
    add, test, submit, *others = commands.splitlines()
    lab.check(f"echo {ORIGIN}{PATHS['slack']} | {add}\n{test}\n{submit}", "alice")
    assert channel.next().startswith("Test message") and " started\n" in channel.next()
    assert "(train.sh) failed\nIt exited with code 1" in channel.next()
    assert [lab.check(line, "alice").split()[0] for line in others] == ["NAME", "Removed"]


def test_user_is_told_how_a_job_failed_with_output_that_only_the_node_has(lab, channel):
    assert lab.check("flurm notify test", "alice") == "slack: sent\n" and channel.next().startswith("Test message")
    lab.check(r"printf '#!/bin/sh\nseq 300000\necho CUDA out of memory\nexit 3\n' > train.sh", "alice")
    job_id = lab.submit("alice", f"{ON_GPU2} --notify train.sh")
    assert channel.next().startswith(f"Job {job_id} (train.sh) started\nIt runs on gpu2")
    assert (failed := channel.next()).startswith(f"Job {job_id} (train.sh) failed\nIt exited with code 3")
    assert failed.endswith("300000\nCUDA out of memory\n```") and not lab.controller.path("/var/lib/scratch").exists()
    listing = lab.check("flurm notify list", "alice")
    assert ORIGIN in listing and " sent " in listing
    assert TOKEN not in listing + lab.controller.check("cat /var/log/flurm/*.log; flurm audit; flurm config show")


def test_output_is_read_with_the_permissions_of_the_owner(lab, channel):
    lab.submit("alice", "-w gpu2 -D /var/lib/scratch -o link --notify=slack --notify-on=end ln -sf root-only link")
    assert "private" not in (text := channel.next()) and "cannot be read" in text


def test_other_user_cannot_see_use_or_remove_a_destination(lab):
    assert "no notification destinations" in lab.check("flurm notify list", "bob")
    assert "needs a destination" in lab.controller.run("flurm submit --notify=slack true", "bob").stderr
    assert "only an administrator" in lab.controller.run("flurm notify remove --user alice slack", "bob").stderr
    assert ORIGIN in lab.check("flurm notify list --user alice")


def test_heterogeneous_job_reports_once(lab, channel):
    lab.check("flurm sbatch --notify -n1 : -n1 --wrap true", "alice")
    assert " started\n" in channel.next() and " completed\n" in channel.next()
    assert lab.check("flurm notify test", "alice") and channel.next().startswith("Test message")


def test_idle_job_is_warned_and_told_why_it_was_ended(lab, channel):
    lab.controller.check("flurm config set idle_gpu_timeout=20s")
    lab.submit("alice", f"{ON_GPU2} --gpus 1 --notify --notify-on=idle,fail 'echo waiting for data; sleep 999'")
    warning, end = channel.next(), channel.next()
    assert "is not using its GPUs\nThis job will be ended in" in warning and "waiting for data" in warning
    assert "was ended for idle GPUs" in end and "0% utilization" in end and "waiting for data" in end


def test_new_leader_reports_a_job_that_started_under_the_old_one(lab, channel):
    """This test must be the last, because it removes the first controller."""
    successors = [Channel(lab.add_controller(name)) for name in ("ctl2", "ctl3")]
    job_id = lab.submit("alice", f"{ON_GPU2} --notify 'until [ -e go ]; do sleep 0.2; done; echo done'")
    assert " started\n" in channel.next()
    wait_until(lambda: " sent " in lab.check("flurm notify list", "alice"), TIMEOUT_S)
    lab.controller.power_off()
    lab.check("touch go", "alice")
    successor = wait_until(lambda: next((item for item in successors if item.has_news), None), TIMEOUT_S)
    assert (text := successor.next()).startswith(f"Job {job_id} (until) completed") and "\ndone\n" in text
