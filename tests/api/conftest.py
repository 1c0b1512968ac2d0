import pytest


@pytest.fixture(scope="session")
def flurm_cluster_options():
    return {"gpus": 2}


@pytest.fixture
def cluster(flurm_cluster, tmp_path, monkeypatch):
    """The one that users' tests get; jobs are submitted from an empty folder."""
    monkeypatch.chdir(tmp_path)
    return flurm_cluster
