"""Commands repeat no request, since each one from a laptop costs a round trip and time in the gateway."""

import zlib

import pytest
from click.testing import CliRunner

from flurm.cli.jobs import cancel, show, submit, usage
from flurm.client import job_monitor, users
from flurm.client.connection import client_from_config
from flurm.client.history.source import ClientSource
from flurm.client.remote import store
from flurm.client.remote.session import Session
from flurm.net import gateway_client
from protocol import messages as wire
from protocol.constants import NO_VAL, DbdMessageType, MessageType
from protocol.dbd_constants import JobCondFlag
from tests.support.controller.gateway import controller_with_remote_access, log_in_as
from tests.support.ports import free_ports
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def login(tmp_path_factory):
    nodes = [{"name": "n1", "address": "127.0.0.1", "cpus": 1, "memory": 1000, "port": free_ports(1)[0]}]
    with controller_with_remote_access(tmp_path_factory.mktemp("remote"), nodes=nodes) as application:
        store.save(login := log_in_as(application, "alice"))
        store.select(login.name)
        yield login


@pytest.fixture
def sent(login, monkeypatch):
    """Return the types of the requests that go to the gateway."""
    types, exchange = [], Session._exchange

    def record(session, path, msg_type, *args, **options):
        types.append(msg_type)
        return exchange(session, path, msg_type, *args, **options)

    monkeypatch.setattr(users, "remote", None)
    monkeypatch.setattr(Session, "_exchange", record)
    return types


def run(module, *args):
    result = CliRunner().invoke(module.command, args, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def submit_held():
    return run(submit, "--no-sync", "--hold", "--parsable", "true").strip()


def test_show_fetches_a_job_once_for_its_details_and_once_for_its_origin(sent):
    job = submit_held()
    sent.clear()
    assert "SubmitLine=" in run(show, job)
    assert sent == [MessageType.REQUEST_JOB_INFO_SINGLE] * 2


def test_unchanged_snapshot_takes_one_request(sent, monkeypatch, tmp_path):
    (tmp_path / "train.py").write_text("pass")
    monkeypatch.chdir(tmp_path)
    run(submit, "--hold", "true")
    paths, request = [], gateway_client.GatewayClient.request
    monkeypatch.setattr(
        gateway_client.GatewayClient, "request", lambda *args, **more: paths.append(args[2]) or request(*args, **more)
    )
    run(submit, "--hold", "--retries", "1", "true")
    assert [path.rpartition("/")[2] for path in paths] == ["commit", "controller", "controller"]


def test_long_listing_travels_compressed(sent, monkeypatch):
    submitted, sizes, decompress = {int(submit_held()) for _ in range(20)}, [], gateway_client._decompress

    def record(packed, max_bytes):
        sizes.append((len(packed), len(data := decompress(packed, max_bytes))))
        return data

    monkeypatch.setattr(gateway_client, "_decompress", record)
    assert submitted <= {job.job_id for job in job_monitor.fetch_all_jobs(client_from_config())}
    ((packed_bytes, plain_bytes),) = sizes
    assert packed_bytes < plain_bytes / 4


@pytest.mark.parametrize("packed", [zlib.compress(bytes(1001)), zlib.compress(bytes(10))[:-1], b"plain"])
def test_oversized_or_damaged_compressed_reply_is_refused(packed):
    with pytest.raises(gateway_client.GatewayError):
        gateway_client._decompress(packed, 1000)


def test_history_of_a_job_without_gpus_needs_no_tres_names(sent):
    run(cancel, job := submit_held())
    source = ClientSource(client_from_config())
    selector = wire.SelectedStep(wire.StepId(0, int(job), NO_VAL, NO_VAL), NO_VAL, NO_VAL)
    wait_until(lambda: source.ask_accounting(selector, JobCondFlag.NO_TRUNC))
    assert DbdMessageType.DBD_GET_TRES not in sent


def test_usage_crosses_idle_days_in_few_requests(sent):
    assert "total" in run(usage, "--since", "2020-01-01", "--until", "2020-02-01")
    assert sent.count(DbdMessageType.DBD_GET_JOBS_COND) == 5
