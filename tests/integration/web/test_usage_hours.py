"""A worked case of `flurm usage`, its CSV file and the usage page. Jobs run in virtual time, with real accounting.

job                      GPUs  CPUs  ran                         hours on 10 March  GPU hours  CPU hours
alice, across midnight   2     4     9 March 22:00 to 3:00       3                  6          12
bob, retried             1     2     3:00 to 4:00, 5:00 to 7:00  3                  3          6
carol, a part of a GPU   0.25  2     7:00 to 13:00               6                  1.5        12
bob, still running       4     8     from 13:00                  11                 44         88
"""

import json
from contextlib import nullcontext
from datetime import datetime
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from flurm.cli.jobs import usage as usage_command
from flurm.client.accounting import usage_hours
from flurm.client.accounting.connection import AccountingClient
from flurm.client.history.accounting import find_first_submissions
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.web.pages import usage as usage_page
from protocol.constants import PrivateData
from protocol.dbd_constants import JobCondFlag
from protocol.versions import NEWEST
from tests.support.accounting.lab import AccountingLab
from tests.support.core.shared_lab import CAROL, CPUS, GPUS, MEMORY_MIB
from tests.support.core.world import ALICE, BOB
from tests.support.web.harness import MARKUP, WebClient, token_of

DAY = ("--since", "2025-03-10", "--until", "2025-03-11")
QUERY = "since=2025-03-10&until=2025-03-11"
CSV = "user,gpu_hours,cpu_hours\nbob,47.0,94.0\nalice,6.0,12.0\ncarol,1.5,12.0\n"


def at(day: int, hour: int) -> int:
    return int(datetime(2025, 3, day, hour).timestamp())


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    lab = AccountingLab(tmp_path_factory.mktemp("usage"))
    devices = [Device(name, index, count=n) for name, n in (("gpu", 1), ("milligpu", 1000)) for index in range(GPUS)]
    facts = NodeFacts(cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=MEMORY_MIB, is_flurm=True)
    lab.do(c.RegisterNode(now_s=lab.now_s, name="n1", facts=facts, reported_gres=tuple(devices)))

    def start(uid, gres, cpus):
        job_id = lab.sbatch(uid, 0, tres_per_job=gres, cpus_per_task=cpus, min_cpus=cpus, requeue=1)
        assert lab.cycle() == [job_id]
        return job_id

    def finish(job_id, when_s):
        lab.now_s = when_s
        lab.end(job_id)
        lab.finish_epilogs(job_id)

    lab.now_s = at(9, 22)
    finish(start(ALICE, "gres/gpu:2", 4), at(10, 3))
    retried = start(BOB, "gres/gpu:1", 2)
    lab.now_s = at(10, 4)
    lab.requeue(retried, BOB)
    lab.finish_epilogs(retried)
    lab.now_s = at(10, 5)
    assert lab.cycle() == [retried]
    finish(retried, at(10, 7))
    finish(start(CAROL, "gres/milligpu:250", 2), at(10, 13))
    start(BOB, "gres/gpu:4", 8)
    lab.sbatch(ALICE, 8)  # It waits, and counts for nothing.
    yield lab
    lab.close()


def connect(lab, uid=0):
    connection = SimpleNamespace(flags=0, ask=lab.client(uid, full_reply=True), version=NEWEST)
    return nullcontext(AccountingClient(connection, "cluster"))


@pytest.fixture
def run_usage(lab, monkeypatch):
    def run(*args, uid=0, private=0):
        config = SimpleNamespace(private_data=private, slurm_user_id=0)
        controller = SimpleNamespace(uid=uid, is_remote_login=False, fetch=lambda *_: config)
        monkeypatch.setattr(usage_command.job_commands, "connect", lambda _: nullcontext(controller))
        monkeypatch.setattr(usage_command, "open_accounting", lambda *_: connect(lab, uid))
        return CliRunner().invoke(usage_command.command, args)

    return run


@pytest.fixture
def client(lab, web_ui, monkeypatch):
    web_ui.show(lab)
    monkeypatch.setattr(usage_page, "connect_as", lambda user: connect(lab, user.uid))
    return WebClient(web_ui.port, token_of(web_ui.env, "nobody"))


def test_command_gives_the_hours_on_paper(run_usage):
    table = "USER GPU HOURS CPU HOURS bob 47.00 94.00 alice 6.00 12.00 carol 1.50 12.00 total 54.50 118.00"
    assert " ".join(run_usage(*DAY).output.split()) == f"Usage from 2025-03-10 00:00 to 2025-03-11 00:00 {table}"
    assert run_usage(*DAY, "--csv").output == CSV
    assert json.loads(run_usage(*DAY, "--json").output)["total"] == {"gpu_hours": 54.5, "cpu_hours": 118}


def test_adjacent_ranges_add_up(run_usage):
    before = run_usage("--since", "2025-03-09T12:00", "--until", "2025-03-10", "--csv")
    assert before.output.splitlines()[1:] == ["alice,4.0,8.0"]
    both = json.loads(run_usage("--since", "2025-02-01", "--until", "2025-03-11", "--by", "account", "--json").output)
    assert sum(row["gpu_hours"] for row in both["rows"]) == both["total"]["gpu_hours"] == 58.5


def test_page_and_its_file_give_the_same_hours(client):
    text = client.get(f"/usage?{QUERY}").text
    assert "GPU hours bob 47.00 alice 6.00 carol 1.50 CPU hours bob 94.00" in text
    assert "bob 47.00 94.00 alice 6.00 12.00 carol 1.50 12.00 total 54.50 118.00" in text
    assert client.get(f"/usage.csv?{QUERY}").html == CSV


def test_private_usage_leaves_only_the_own_hours(run_usage, client, web_ui):
    own = run_usage(*DAY, "--csv", uid=CAROL, private=PrivateData.USAGE)
    assert own.stdout.splitlines()[1:] == ["carol,1.5,12.0"] and "PrivateData" in own.stderr
    assert run_usage(*DAY, "--csv", private=PrivateData.USAGE).output == CSV
    web_ui.env.config = replace(web_ui.env.config, private_data=frozenset({"usage"}))
    assert "No job ran in this period" in client.get(f"/usage?{QUERY}").text
    assert client.get(f"/usage.csv?{QUERY}").html == "user,gpu_hours,cpu_hours\n"


def test_hours_need_a_login(client, web_ui):
    anonymous = WebClient(web_ui.port)
    assert "47.00" not in anonymous.get(f"/usage?{QUERY}").text
    assert anonymous.get(f"/usage.csv?{QUERY}").status == 401


def test_names_stay_text(client, monkeypatch):
    rows = [usage_hours.Hours(name, 1.0, 1.0) for name in (MARKUP, "=1+1")]
    report = usage_hours.UsageReport(usage_hours.TimeRange(1, 2), "account", rows, rows[1])
    monkeypatch.setattr(usage_hours, "fetch_usage", lambda *_: report)
    assert "<img src=x" not in (html := client.get("/usage").html) and "&lt;img src=x" in html
    assert client.get("/usage.csv").html.endswith("\n'=1+1,1.0,1.0\n")


@pytest.mark.parametrize(
    "args", ["--since soon", "--until 2025-01-01", "--week --since 3d", "--since 2999-01-01", "--json --csv"]
)
def test_invalid_request_is_a_usage_error(run_usage, args):
    assert run_usage(*args.split()).exit_code == 2


def test_page_explains_an_invalid_range(client):
    assert "invalid time 'soon'" in client.get("/usage?since=soon").text
    assert client.get("/usage.csv?period=year").status == 400


@pytest.mark.parametrize(("period", "day"), [("day", 12), ("week", 10), ("month", 1), (None, 1)])
def test_periods_follow_the_calendar(period, day):
    assert usage_hours.select_range(at(12, 15), period) == (at(day, 0), at(12, 15))


def test_retried_job_keeps_the_time_of_its_first_submission(lab):
    latest = lab.sacct(flags=JobCondFlag.NO_TRUNC)
    first_s = find_first_submissions(latest, lambda **selection: lab.sacct(**selection, usage_start=0))
    assert first_s == {(2, at(10, 4)): at(10, 3)}
