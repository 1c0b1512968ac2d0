"""A job that is loaded from a pickle is the same job, or none: never that of the same number in another cluster."""

import pickle
import socket

import pytest

import flurm
from flurm.api import connecting
from tests.application.controllers import write_config


def a_file(place, name):
    (place / name).mkdir()
    (key := place / name / "key").touch(0o600)
    key.write_bytes(bytes(64))
    return write_config(place / name, cluster_name=name, munge_key=str(key))


@pytest.fixture
def pickled(tmp_path, monkeypatch):
    """Job 7 of the cluster `one`, which was the nearest."""
    monkeypatch.setenv("FLURM_CONF", str(a_file(tmp_path, "one")))
    data = pickle.dumps(flurm.job(7))
    monkeypatch.setattr(connecting, "_kept", {})
    return data


def test_it_stays_of_its_cluster_where_another_is_the_nearest(pickled, tmp_path, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", str(a_file(tmp_path, "two")))
    assert repr(pickle.loads(pickled)) == "<job 7 of cluster one>"


def test_it_is_refused_where_its_file_is_of_another_cluster_by_now(pickled, tmp_path):
    a_file(tmp_path, "two").replace(tmp_path / "one" / "flurm.toml")
    with pytest.raises(flurm.Unreachable, match=r"its cluster one .* not found: the default cluster is two"):
        pickle.loads(pickled)


def test_it_is_refused_on_the_loopback_of_another_machine(pickled, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    with pytest.raises(flurm.Unreachable, match="on laptop"):
        pickle.loads(pickled)
