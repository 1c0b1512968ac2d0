"""`flurm cancel --all` against a real controller."""

import os
import subprocess
import sys

import msgspec
import pytest

from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons, RpcClient
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def cluster():
    with Daemons() as cluster:
        cluster.wait_for_node()
        yield cluster


@pytest.fixture
def own(cluster):
    """Return two held jobs of the caller, and cancel what is left of them afterwards."""
    yield [cluster.client.submit("true", priority=0, name=name) for name in ("a", "b")]
    cancel(cluster, "--me")


def cancel(cluster, *args, stdin=subprocess.DEVNULL, **variables):
    return subprocess.run(
        [sys.executable, "-P", "-m", "flurm.cli.main", "cancel", *args], stdin=stdin, capture_output=True, text=True,
        env=os.environ | {"FLURM_CONF": str(cluster.config)} | variables, timeout=60,
    )  # fmt: skip


def pending(cluster):
    return [id_ for id_, job in cluster.client.jobs().items() if job.job_state & BASE_STATE_MASK == JobState.PENDING]


def test_administrator_cancels_only_own_jobs(cluster, own):
    uid = 65534
    other = RpcClient(cluster.address, msgspec.structs.replace(cluster.signer, uid=uid, gid=uid))
    foreign = other.submit("true", priority=0, user_id=uid, group_id=uid)
    for words in (["--user", str(uid)], [str(foreign)]):
        assert "selects your own jobs" in cancel(cluster, "--all", *words).stderr
    assert cancel(cluster, "--name", "a", "--all").returncode == 0 and pending(cluster) == [own[1], foreign]
    assert cancel(cluster, "--all", SCANCEL_USER=str(uid)).returncode == 0 and pending(cluster) == [foreign]


@thorough_only
@pytest.mark.parametrize(("answer", "status"), [(b"\n", 1), (b"y\n", 0)])
def test_terminal_is_asked_first(cluster, own, answer, status):
    leader, follower = os.openpty()
    with open(leader, "wb", buffering=0) as keyboard, open(follower, "rb") as terminal:
        keyboard.write(answer)
        result = cancel(cluster, "--all", stdin=terminal)
    assert (result.returncode, result.stderr.partition("?")[0]) == (status, "Cancel 2 of your jobs")
    assert [job_id in pending(cluster) for job_id in own] == [bool(status)] * 2
