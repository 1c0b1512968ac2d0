"""Tests that an unpickled job never refers to a job with the same ID on another cluster."""

import pickle
import socket

import pytest

import flurm
from flurm.api import connecting
from tests.support.controller.in_process import write_config


def write_cluster_config(directory, name):
    (directory / name).mkdir()
    (key := directory / name / "key").touch(0o600)
    key.write_bytes(bytes(64))
    return write_config(directory / name, cluster_name=name, munge_key=str(key))


@pytest.fixture
def pickled(tmp_path, monkeypatch):
    """Return the pickle of job 7 on the cluster `one`, which was the default cluster."""
    monkeypatch.setenv("FLURM_CONF", str(write_cluster_config(tmp_path, "one")))
    data = pickle.dumps(flurm.job(7))
    monkeypatch.setattr(connecting, "_cache", {})
    return data


def test_job_keeps_its_cluster_when_default_cluster_changes(pickled, tmp_path, monkeypatch):
    monkeypatch.setenv("FLURM_CONF", str(write_cluster_config(tmp_path, "two")))
    assert repr(pickle.loads(pickled)) == "<job 7 of cluster one>"


def test_unpickling_fails_if_config_now_names_another_cluster(pickled, tmp_path):
    write_cluster_config(tmp_path, "two").replace(tmp_path / "one" / "flurm.toml")
    with pytest.raises(flurm.Unreachable, match=r"its cluster one .* not found: the default cluster is two"):
        pickle.loads(pickled)


def test_unpickling_loopback_cluster_job_fails_on_another_host(pickled, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    with pytest.raises(flurm.Unreachable, match="on laptop"):
        pickle.loads(pickled)
