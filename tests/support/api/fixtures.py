import pytest


@pytest.fixture(scope="session")
def flurm_cluster_options():
    return {"gpus": 2}


@pytest.fixture
def cluster(flurm_cluster, tmp_path, monkeypatch):
    """Return the public `flurm_cluster` fixture, with an empty working directory for job submission."""
    monkeypatch.chdir(tmp_path)
    return flurm_cluster
