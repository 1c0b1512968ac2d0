"""Notifications of real controllers and jobs, received by mocks on loopback."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import flurm.testing
from flurm.controller.names import JOB_MANAGER, STATE_MANAGER
from flurm.controller.notifications import delivery
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.rpc.forwarding import ForwardedRequest
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.notifications import AddRequest, Listing, ListRequest, ProbeRequest, RemoveRequest
from tests.support.controller.in_process import client_of, running_controller
from tests.support.controller.notification_services import TIMEOUT_S, TOKEN, http_service, mail_service
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.faults.daemons import RpcClient
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture
def service(monkeypatch):
    for name in ("INTERVAL_S", "MAX_DELAY_S", "POLL_S"):
        monkeypatch.setattr(delivery, name, 0.05)
    with http_service() as server:
        yield server


@pytest.fixture
def controller(tmp_path, service):
    with running_controller(tmp_path, notify_allow=f"ntfy={service.origin}") as application:
        add(client_of(application), service)
        yield application


def ask(client, request):
    data = msgspec.json.encode(request)
    return client.request(MessageType.REQUEST_FORWARD_DATA, wire.ForwardData("/dev/null/flurm-notify", len(data), data))


def add(client, service, name="phone"):
    ask(client, AddRequest(name, "ntfy", service.url("ntfy")))


def status(client):
    return msgspec.json.decode(ask(client, ListRequest()).data, type=Listing).destinations[0]


def end_job(client) -> str:
    """Submit and cancel a job, and return the title of the one notification that this causes."""
    job_id = client.submit("#FLURM --notify\ntrue", priority=0)
    client.request(
        MessageType.REQUEST_KILL_JOB, wire.KillStep(wire.StepId(0, NO_VAL, NO_VAL, NO_VAL), str(job_id), signal=9)
    )
    return f"Job {job_id} (fault) was cancelled"


def cli(*args, text=""):
    command = [sys.executable, "-P", "-m", "flurm.cli.main", *args]
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S)


def test_message_is_sent_once_and_its_result_is_listed(controller, service):
    client = client_of(controller)
    assert [end_job(client)] == service.titles(1)
    wait_until(lambda: status(client).attempts and not controller.system.env.notifier.queued, TIMEOUT_S)
    assert (status(client).last_error, len(service.attempts)) == ("", 1)


def test_crash_report_of_a_request_has_no_secret(controller, service, monkeypatch):
    reports, admit = [], RpcService.admit

    def record(self, incoming, request):
        reports.append(repr((incoming, request, ForwardedRequest("1", incoming.data, 0, 0, incoming.peer))))
        assert TOKEN.encode() in incoming.data
        return admit(self, incoming, request)

    monkeypatch.setattr(RpcService, "admit", record)
    add(client_of(controller), service, "other")
    assert "REQUEST_FORWARD_DATA" in reports[0] and TOKEN not in reports[0]


@thorough_only
def test_neither_the_controller_nor_a_command_imports_apprise():
    code = "import sys, flurm.app.application, flurm.cli.jobs.notify, flurm.api; sys.exit('apprise' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


@thorough_only
def test_restarted_state_manager_queues_nothing_twice(controller, service):
    service.status, client, system = 503, client_of(controller), controller.system
    titles, old = [end_job(client)], system.whereis(STATE_MANAGER)
    system.exit(old, "kill")
    wait_until(lambda: system.whereis(STATE_MANAGER) not in (None, old) and system.whereis(JOB_MANAGER), TIMEOUT_S)
    titles.append(end_job(client))
    service.status = 0
    assert service.titles(2) == titles


@thorough_only
def test_outage_is_retried_with_a_bounded_queue(controller, service, monkeypatch):
    monkeypatch.setattr(delivery, "MAX_QUEUED", 2)
    service.status, client = 503, client_of(controller)
    titles = [end_job(client) for _ in range(3)]
    attempts = status(client).attempts
    wait_until(lambda: status(client).attempts > attempts + 1, TIMEOUT_S)
    assert status(client).last_error == "the server returned HTTP 503"
    service.status = 0
    assert service.titles(2) == titles[1:]
    assert ["dropped" in body["message"] for body in service.wait_for(2)] == [True, False]


@thorough_only
def test_redirect_drops_the_message_and_reaches_no_other_host(controller, service):
    client = client_of(controller)
    with http_service() as other:
        assert "does not allow ntfy" in ask(client, AddRequest("other", "ntfy", other.url("ntfy"))).err_msg
        service.status, service.location = 307, other.url("ntfy")
        end_job(client)
        wait_until(lambda: "redirect" in status(client).last_error, TIMEOUT_S)
        service.status = 0
        assert [end_job(client)] == service.titles(1)
    assert (len(service.attempts), other.attempts) == (2, [])


@thorough_only
def test_removed_destination_loses_its_queue_and_its_thread(controller, service):
    service.status, client, notifier = 503, client_of(controller), controller.system.env.notifier
    end_job(client)
    wait_until(lambda: service.attempts, TIMEOUT_S)
    ask(client, RemoveRequest("phone"))
    wait_until(lambda: not notifier.queued and not notifier._threads, TIMEOUT_S)


@thorough_only
def test_users_silent_servers_block_neither_the_controller_nor_another_user(tmp_path, service):
    with (
        http_service() as silent,
        running_controller(tmp_path, notify_allow=f"ntfy={service.origin},ntfy={silent.origin}") as controller,
    ):
        silent.is_open.clear()
        client = client_of(controller)
        other = RpcClient(client.address, msgspec.structs.replace(client.signer, uid=os.getuid() + 1))
        for number in range(delivery.MAX_THREADS + 1):
            add(other, silent, f"d{number}")
            ask(other, ProbeRequest(f"d{number}"))
        wait_until(lambda: silent.attempts, TIMEOUT_S)
        add(client, service)
        assert [end_job(client)] == service.titles(1)
        assert status(other).attempts == 0 and len(silent.attempts) == 1


@contextlib.contextmanager
def controller_with_mail(tmp_path, service):
    with mail_service() as mailbox:
        settings = {"notify_mail_server": f"smtp://127.0.0.1:{mailbox.port}", "notify_mail_from": "flurm@head1"}
        with running_controller(tmp_path, notify_allow=f"mail,ntfy={service.origin}", **settings) as controller:
            yield client_of(controller), mailbox


@thorough_only
def test_slow_mail_relay_holds_up_no_other_service(tmp_path, service):
    with controller_with_mail(tmp_path, service) as (client, mailbox):
        mailbox.delay_s = 3600
        for number in range(delivery.MAX_THREADS + 1):
            user = RpcClient(client.address, msgspec.structs.replace(client.signer, uid=os.getuid() + number))
            ask(user, AddRequest("mail", "mail", "a@lab.test"))
            ask(user, ProbeRequest("mail"))
        wait_until(lambda: len(mailbox.mails) >= delivery.MAX_THREADS, TIMEOUT_S)
        add(client, service)
        assert [end_job(client)] == service.titles(1)
        assert len(mailbox.mails) == delivery.MAX_THREADS


@thorough_only
def test_mail_keeps_its_message_id_only_when_it_is_retried(tmp_path, service):
    with controller_with_mail(tmp_path, service) as (client, mailbox):
        mailbox.reply = "451 later"
        ask(client, AddRequest("mail", "mail", "a@lab.test"))
        end_job(client)
        wait_until(lambda: len(mailbox.mails) >= 2, TIMEOUT_S)
        mailbox.reply, title = "250 OK", end_job(client)
        wait_until(lambda: mailbox.mails[-1][2]["Subject"] == title, TIMEOUT_S)
        *retried, second = (str(mail["Message-ID"]) for _, _, mail in mailbox.mails)
        assert len(set(retried)) == 1 and second not in retried


@thorough_only
def test_new_leader_has_the_destination_and_sends_only_what_is_left(service, tmp_path):
    with ThreeControllers(
        tmp_path, raft_election_timeout=[1500, 3000], notify_allow=f"ntfy={service.origin}"
    ) as cluster:
        client = cluster.client("c2")
        add(client, service)
        titles = [end_job(client)]
        wait_until(lambda: status(client).attempts, TIMEOUT_S)
        service.status = 503
        titles.append(end_job(client))
        wait_until(lambda: status(client).last_error, TIMEOUT_S)
        (old := cluster.controllers.pop("c1")).stop()
        wait_until(lambda: not old.system.env.notifier._threads, TIMEOUT_S)
        service.status = 0
        service.wait_for(2)
        titles.append(end_job(client))
        assert service.titles(3) == titles


@thorough_only
def test_every_way_to_submit_reports_and_nothing_shows_the_secret(service, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("flurm.sh").write_text("#!/bin/sh\n#FLURM --notify=phone --notify-on=end\necho directive\n")
    Path("sbatch.sh").write_text("#!/bin/sh\n#SBATCH --notify --notify-on=end\necho slurm-style\n")
    with flurm.testing.cluster(toml=f'notify_allow = "ntfy={service.origin}"\nlog_level = "debug"'):
        assert "flurm notify add" in cli("submit", "--notify", "true").stderr
        assert "paste the URL" in cli("notify", "add", "ntfy", service.url("ntfy")).stderr
        shown = [cli("notify", "add", "ntfy", "--name=phone", text=service.url("ntfy") + "\n")]
        assert cli("notify", "test").stdout == "phone: sent\n"
        assert "write --notify=phone" in cli("submit", "--notify", "phone", "flurm.sh").stderr
        assert "takes no URL" in cli("submit", "--notify", service.url("ntfy"), "flurm.sh").stderr
        assert "flurm notify add" in cli("sbatch", f"--notify={service.url('ntfy')}", "flurm.sh").stderr
        assert flurm.submit(Path("flurm.sh"), notify=False).wait(TIMEOUT_S) == 0
        ends = "--notify-on=end"
        for args in (
            ("run", ends, "--notify", "echo", "run"),
            ("submit", "--notify=phone", ends, "echo", "submit"),
            ("sbatch", "--notify", ends, "--wrap=echo sbatch"),
            ("sbatch", "flurm.sh"),
            ("submit", "sbatch.sh"),
            ("sbatch", "sbatch.sh"),
        ):
            assert (result := cli(*args)).returncode == 0, result.stderr
        flurm.submit("echo python", notify=True, notify_on=["end"])
        flurm.submit("echo task $SLURM_ARRAY_TASK_ID; exit $SLURM_ARRAY_TASK_ID", array=range(3), notify=["phone"])
        flurm.submit(
            "echo run ${SLURM_RESTART_COUNT:-0}; false",
            notify="phone",
            notify_on="retry,fail",
            retries=1,
            retry_delay=0,
        )
        last_lines = [body["message"].partition("output:\n\n")[2] for body in service.wait_for(11)[1:]]
        assert sorted(last_lines) == [
            "directive", "python", "run", "run 0", "run 1", "sbatch", "slurm-style", "slurm-style", "submit", "task 1",
        ]  # fmt: skip
        service.status = 404
        assert (failed := cli("notify", "test", "phone")).returncode == 1 and "HTTP 404" in failed.stdout
        shown += [cli("notify", "list"), cli("notify", "list", "--json"), cli("audit"), cli("scontrol", "show", "job")]
        shown += [cli("eval", "cluster().destinations"), cli("eval", "--json", "list(cluster().destinations.values())")]
        assert all(result.returncode == 0 and result.stdout and TOKEN not in result.stdout for result in shown)
        assert "HTTP 404" in shown[1].stdout and "add destination" in shown[3].stdout
        assert cli("notify", "remove", "phone").returncode == 0 and "no notification" in cli("notify", "list").stdout
        logs = ""
        for path in Path(os.environ["FLURM_CONF"]).parent.rglob("*.log"):
            with contextlib.suppress(UnicodeError):  # The Raft log is not text.
                logs += path.read_text()
        assert "cannot deliver a notification" in logs and TOKEN not in logs
