"""Counts and times as argparse and the environment give them: None, or a text."""

import concurrent.futures

import pytest

import flurm
from flurm.api import executor
from flurm.client.connection import Controller
from protocol.auth import NoneSigner

JOB = flurm.Job(Controller([], NoneSigner(0, 0, "here")), 7)
IDLE = flurm.Executor.__new__(flurm.Executor)


@pytest.fixture(autouse=True)
def no_cluster(monkeypatch):
    def connected(_):
        raise flurm.Unreachable

    monkeypatch.setattr(executor, "connected", connected)
    monkeypatch.setattr(concurrent.futures.Executor, "map", lambda _, fn, values, timeout: list(values))


def test_none_means_the_default():
    with pytest.raises(flurm.Unreachable):
        flurm.Executor(retries=None)
    assert IDLE.map(abs, [1, 2], chunksize=None) == [1, 2]


@pytest.mark.parametrize(
    ("name", "use"),
    [
        ("retries", lambda text: flurm.Executor(retries=text)),
        ("max_workers", flurm.Executor),
        ("cluster", lambda text: flurm.Executor(cluster=text)),
        ("chunksize", lambda text: IDLE.map(abs, [1], chunksize=text)),
        ("timeout", lambda text: IDLE.map(abs, [1], timeout=text)),
        ("timeout", JOB.wait),
        ("task_id", JOB.task),
        ("nodes", lambda text: flurm.testing.cluster(nodes=text).__enter__()),
    ],
)
def test_a_text_for_a_number_is_refused_by_its_name(name, use):
    with pytest.raises(TypeError, match=f"{name}='2': expected"):
        use("2")
