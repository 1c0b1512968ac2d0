"""Tests of counts and timeouts passed as None or as strings, as argparse and the environment supply them."""

import concurrent.futures

import pytest

import flurm
from flurm.api import executor
from flurm.client.connection import ControllerClient
from protocol.auth import NoneSigner

JOB = flurm.Job(ControllerClient([], NoneSigner(0, 0, "here")), 7)
BARE_EXECUTOR = flurm.Executor.__new__(flurm.Executor)


@pytest.fixture(autouse=True)
def no_cluster(monkeypatch):
    def fail_to_connect(_):
        raise flurm.Unreachable

    monkeypatch.setattr(executor, "connected", fail_to_connect)
    monkeypatch.setattr(concurrent.futures.Executor, "map", lambda _, fn, values, **options: list(values))


def test_none_means_the_default():
    with pytest.raises(flurm.Unreachable):
        flurm.Executor(retries=None)
    assert BARE_EXECUTOR.map(abs, [1, 2], chunksize=None) == [1, 2]


@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("retries", lambda text: flurm.Executor(retries=text)),
        ("max_workers", flurm.Executor),
        ("cluster", lambda text: flurm.Executor(cluster=text)),
        ("chunksize", lambda text: BARE_EXECUTOR.map(abs, [1], chunksize=text)),
        ("timeout", lambda text: BARE_EXECUTOR.map(abs, [1], timeout=text)),
        ("timeout", JOB.wait),
        ("task_id", JOB.task),
        ("nodes", lambda text: flurm.testing.cluster(nodes=text).__enter__()),
    ],
)
def test_wrongly_typed_string_error_names_parameter(name, call):
    with pytest.raises(TypeError, match=f"{name}='2': expected"):
        call("2")
