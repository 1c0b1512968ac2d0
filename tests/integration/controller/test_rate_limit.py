"""Per-user RPC rate limits (SlurmctldParameters=rl_enable)."""

import errno
import os
from itertools import count
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from flurm.client import connection
from flurm.controller.rpc.dispatch import RpcService
from flurm.core.records.cluster import Cluster, Settings
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType as M
from protocol.errno import Errno
from protocol.messages import AllocationComplete
from protocol.versions import Version
from tests.support.controller.multi_user import ALICE, BOB, KEY, client_of, shared_controller
from tests.support.controller_environment import make_controller_env
from tests.support.faults.daemons import RpcRejectedError, make_job_description
from tests.support.rest.server import OTHER, SLURM, USER, RestServer
from tests.support.scheduling.site import load_config
from tests.thorough import thorough_only

BACKOFF = Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
SLURM_USER = 64030
NEW_UIDS = count(6000)


def make_limiter(parameters):
    """Return a function that makes 100 requests at a given time and counts those that may proceed."""
    clock, cluster = SimpleNamespace(monotonic=float), Cluster(Settings(slurm_user_id=SLURM_USER))
    config, authority = load_config(f"SlurmctldParameters={parameters}"), Authenticator(Signer(MungeKey(KEY), 0, 0))
    service = RpcService(make_controller_env({"cluster": cluster}, config=config, clock=clock, authority=authority))

    def burst(now_s, uid=ALICE):
        clock.monotonic = lambda: now_s
        return sum(service.take_token(uid, "REQUEST_PING", "host") for _ in range(100))

    return burst


@pytest.mark.keys(
    "SlurmctldParameters.rl_enable",
    "SlurmctldParameters.rl_bucket_size",
    "SlurmctldParameters.rl_refill_rate",
    "SlurmctldParameters.rl_refill_period",
)
@pytest.mark.parametrize(
    ("parameters", "granted"),
    [
        ("rl_bucket_size=5", [100] * 5),
        ("rl_enable", [30, 0, 2, 6, 30]),
        ("rl_enable,rl_refill_period=0", [30, 0, 2, 6, 30]),
        ("rl_enable,rl_bucket_size=5,rl_refill_rate=3,rl_refill_period=4", [5, 0, 0, 3, 5]),
    ],
)
def test_bucket_refills_as_configured(parameters, granted):
    assert list(map(make_limiter(parameters), (0, 0.9, 1.5, 4, 1000))) == granted


@pytest.mark.parametrize("uid", [0, SLURM_USER])
def test_root_and_slurm_user_are_exempt(uid):
    assert make_limiter("rl_enable")(0, uid) == 100


@pytest.mark.keys("SlurmctldParameters.rl_table_size")
def test_full_table_evicts_longest_idle_user():
    burst = make_limiter("rl_enable,rl_table_size=2")
    assert [burst(0, uid) for uid in (ALICE, BOB, ALICE, 7, ALICE, BOB)] == [30, 30, 0, 30, 0, 30]


@pytest.mark.keys("SlurmctldParameters.rl_log_freq")
@pytest.mark.parametrize(("interval_s", "lines"), [(0, 250), (10, 2), (-1, 0)])
def test_log_lines_are_limited(interval_s, lines):
    burst = make_limiter(f"rl_enable,rl_log_freq={interval_s}")
    with capture_logs() as logs:
        for now_s in (0, 5, 10):
            burst(now_s)
    assert [entry["event"] for entry in logs].count("RPC rate limit exceeded") == lines


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    """Yield a controller that allows two requests per user."""
    extra_config = '[flurm.slurm]\nSlurmctldParameters = "rl_enable,rl_bucket_size=2,rl_refill_period=9999"\n'
    with shared_controller(tmp_path_factory.mktemp("limited"), extra_config, message_timeout=1) as started:
        yield started


def return_code_of(client, msg_type=M.REQUEST_PING, record=None):
    try:
        return client.request(msg_type, record).return_code
    except RpcRejectedError as refusal:
        return refusal.code


def test_only_user_over_limit_gets_backoff(application):
    uids = ALICE, ALICE, ALICE, BOB, *[os.getuid()] * 3
    assert [return_code_of(client_of(application, uid)) for uid in uids] == [0, 0, BACKOFF, 0, 0, 0, 0]


def test_old_client_can_retry_a_submission_and_release_an_allocation(application):
    client = client_of(application, next(NEW_UIDS), Version.V22_05)
    assert [return_code_of(client) for _ in range(3)] == [0, 0, BACKOFF]
    assert return_code_of(client, M.REQUEST_SUBMIT_BATCH_JOB, make_job_description("true")) == errno.EAGAIN
    release = AllocationComplete(job_id=99)
    assert return_code_of(client, M.REQUEST_COMPLETE_JOB_ALLOCATION, release) == Errno.ESLURM_INVALID_JOB_ID


def test_rest_is_limited_per_user(application):
    statuses = [
        RestServer(application).client(user).request("GET", f"{SLURM}/nodes").status for user in (*[USER] * 3, OTHER)
    ]
    assert statuses == [200, 200, 503, 200]


@thorough_only
def test_flurm_client_and_rest_wait_for_a_token(tmp_path):
    extra_config = '[flurm.slurm]\nSlurmctldParameters = "rl_enable,rl_bucket_size=1"\n'
    with shared_controller(tmp_path, extra_config) as application:
        refused, rest = application.system.env.service.refused, RestServer(application).client(USER)
        controller = connection.ControllerClient([application.listener.address], client_of(application, ALICE).signer)
        for succeeds in (
            lambda: controller.request(M.REQUEST_PING).return_code == 0,
            lambda: rest.request("GET", f"{SLURM}/nodes").status == 200,
        ):
            for _ in range(50):
                assert succeeds()
                if "rate_limited" in refused:
                    break
            assert refused.pop("rate_limited")
