"""Real submitit and Hydra, unchanged, on a joined cluster whose machines have separate homes and no Slurm."""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield SeparateHomes(network, controllers=1)


@pytest.fixture
def project(lab, request):
    """A project on the node that the scheduler would fill last. The other node has an older clone."""
    stale, current = (Project(node, request.node.name[5:13]) for node in lab.nodes)
    stale.write("model.py", "VERSION = 'old'")
    current.write("model.py", "VERSION = 'new'")
    return current


def test_submitit_runs_four_tasks(project):
    project.write(
        "launch.py",
        """
        import socket, submitit

        def train(seed):
            import model
            return f"{seed}:{model.VERSION}:{socket.gethostname()}"

        executor = submitit.AutoExecutor(folder="logs", cluster="slurm")
        executor.update_parameters(timeout_min=5)
        print(*(job.result() for job in executor.map_array(train, range(4))))
        """,
    )
    assert project.check("python launch.py").split() == [f"{seed}:new:node2" for seed in range(4)]


def test_hydra_launcher_runs_four_tasks(project):
    project.write("config.yaml", "seed: 0")
    project.write(
        "app.py",
        """
        import pathlib, socket, hydra

        @hydra.main(version_base=None, config_path=".", config_name="config")
        def train(config):
            import model
            pathlib.Path(f"result{config.seed}").write_text(f"{config.seed}:{model.VERSION}:{socket.gethostname()} ")

        train()
        """,
    )
    project.check("python app.py --multirun hydra/launcher=submitit_slurm seed=0,1,2,3")
    assert project.check("cat result?").split() == [f"{seed}:new:node2" for seed in range(4)]
