"""Per-user RPC rate limits (SlurmctldParameters=rl_enable)."""

import errno
import os
from itertools import count
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from actors.net.serving import Service
from flurm.client import connection
from flurm.core.records.cluster import Cluster, Settings
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType as M
from protocol.errno import Errno
from protocol.messages import AllocationComplete
from protocol.versions import Version
from tests.application.users import ALICE, BOB, KEY, client_of, shared_controller
from tests.faults.daemons import Refused, description
from tests.rest.served import OTHER, SLURM, USER, Served
from tests.scheduling.site import config_of
from tests.surroundings import surroundings

BACKOFF = Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF
SLURM_USER = 64030
NEW_UIDS = count(6000)


def limiter(parameters):
    """Return a function that makes 100 requests at a given time and counts those that may proceed."""
    clock, cluster = SimpleNamespace(), Cluster(Settings(slurm_user_id=SLURM_USER))
    config, authority = config_of(f"SlurmctldParameters={parameters}"), Authority(Signer(MungeKey(KEY), 0, 0))
    service = Service(surroundings({"cluster": cluster}, config=config, clock=clock, authority=authority))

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
    assert list(map(limiter(parameters), (0, 0.9, 1.5, 4, 1000))) == granted


@pytest.mark.parametrize("uid", [0, SLURM_USER])
def test_root_and_slurm_user_are_exempt(uid):
    assert limiter("rl_enable")(0, uid) == 100


@pytest.mark.keys("SlurmctldParameters.rl_table_size")
def test_full_table_forgets_the_user_who_was_idle_longest():
    burst = limiter("rl_enable,rl_table_size=2")
    assert [burst(0, uid) for uid in (ALICE, BOB, ALICE, 7, ALICE, BOB)] == [30, 30, 0, 30, 0, 30]


@pytest.mark.keys("SlurmctldParameters.rl_log_freq")
@pytest.mark.parametrize(("interval_s", "lines"), [(0, 250), (10, 2), (-1, 0)])
def test_log_lines_are_limited(interval_s, lines):
    burst = limiter(f"rl_enable,rl_log_freq={interval_s}")
    with capture_logs() as logs:
        for now_s in (0, 5, 10):
            burst(now_s)
    assert [each["event"] for each in logs].count("RPC rate limit exceeded") == lines


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    """Yield a controller that allows two requests per user."""
    more = '[flurm.slurm]\nSlurmctldParameters = "rl_enable,rl_bucket_size=2,rl_refill_period=9999"\n'
    with shared_controller(tmp_path_factory.mktemp("limited"), more, message_timeout=1) as started:
        yield started


def code_of(client, msg_type=M.REQUEST_PING, record=None):
    try:
        return client.ask(msg_type, record).return_code
    except Refused as refusal:
        return refusal.code


def test_only_the_user_over_the_limit_is_told_to_back_off(application):
    uids = ALICE, ALICE, ALICE, BOB, *[os.getuid()] * 3
    assert [code_of(client_of(application, uid)) for uid in uids] == [0, 0, BACKOFF, 0, 0, 0, 0]


def test_old_client_can_retry_a_submission_and_release_an_allocation(application):
    client = client_of(application, next(NEW_UIDS), Version.V22_05)
    assert [code_of(client) for _ in range(3)] == [0, 0, BACKOFF]
    assert code_of(client, M.REQUEST_SUBMIT_BATCH_JOB, description("true")) == errno.EAGAIN
    release = AllocationComplete(job_id=99)
    assert code_of(client, M.REQUEST_COMPLETE_JOB_ALLOCATION, release) == Errno.ESLURM_INVALID_JOB_ID


def test_rest_is_limited_per_user(application):
    statuses = [Served(application).door(user).ask("GET", f"{SLURM}/nodes").status for user in (*[USER] * 3, OTHER)]
    assert statuses == [200, 200, 503, 200]


def test_own_client_and_rest_wait_for_a_token(tmp_path):
    more = '[flurm.slurm]\nSlurmctldParameters = "rl_enable,rl_bucket_size=1"\n'
    with shared_controller(tmp_path, more) as application:
        refused, rest = application.system.env.service.refused, Served(application).door(USER)
        controller = connection.Controller([application.listener.address], client_of(application, ALICE).signer)
        for succeeds in (
            lambda: controller.ask(M.REQUEST_PING).return_code == 0,
            lambda: rest.ask("GET", f"{SLURM}/nodes").status == 200,
        ):
            for _ in range(50):
                assert succeeds()
                if "rate_limited" in refused:
                    break
            assert refused.pop("rate_limited")
