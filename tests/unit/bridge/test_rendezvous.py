"""Each run gets an address and a port for its ranks, from the job's start to a step's environment."""

import pytest

from flurm.bridge.nodes.run_options import run_options_of
from flurm.core import commands as c
from flurm.core.jobs.master_ports import PORTS
from flurm.core.records.nodes import NodeFacts
from flurm.node.launch.rendezvous import with_rendezvous
from tests.support.core.world import World
from tests.support.data_sets import LAB


class Lab(World):
    def __init__(self, settings=LAB):
        super().__init__(3, settings=settings)

    def register(self, name, cpus=2, jobs=(), since_s=0):
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000, is_flurm=True, supervises_runs=True)
        return self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts, jobs=jobs, since_s=since_s))

    def start(self, job_id, **fields):
        self.cluster = self.cluster.with_(next_job_id=job_id)
        assert self.submit(**fields) == job_id and self.schedule() == [job_id]
        return job_id

    def environment(self, job_id, inherited=None, srun_nodes=(), node_id=0):
        options = run_options_of(self.job(job_id), self.cluster, self.now_s, srun_nodes)
        return with_rendezvous(inherited or {}, options, node_id)


def torchrun_options(environment):
    return [environment.get(f"PET_{name}") for name in ("NNODES", "NODE_RANK", "MASTER_ADDR", "MASTER_PORT")]


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "ports"), [(10, ["20001", "20002", "20003"]), (9, ["20001", "20001", "20002"])])
def test_jobs_on_a_node_have_different_ports_whatever_their_ids(version, ports):
    lab = Lab()
    lab.cluster = lab.cluster.with_(machine_version=version)
    ids = [
        lab.start(1, required_nodes="n1"),
        lab.start(len(PORTS) + 1, required_nodes="n1,n2", min_nodes=2),
        lab.start(len(PORTS) + 2, required_nodes="n2"),
    ]
    assert [lab.environment(job_id)["MASTER_PORT"] for job_id in ids] == ports


def test_only_steps_on_several_nodes_get_torchruns_options():
    lab = Lab()
    script = lab.environment(job_id := lab.start(1, min_nodes=3))
    wide = lab.environment(job_id, script, ("n2", "n3"), node_id=1)
    assert (script["MASTER_ADDR"], torchrun_options(script)) == ("n1", [None] * 4)
    assert (wide["MASTER_ADDR"], torchrun_options(wide)) == ("n1", ["2", "1", "n2", "20001"])
    assert lab.environment(job_id, wide, ("n3",)) == script


def test_users_own_values_win_and_reach_torchrun():
    lab = Lab()
    script = lab.environment(job_id := lab.start(1, min_nodes=2), {"MASTER_ADDR": "fast1"})
    step = lab.environment(job_id, script | {"MASTER_PORT": "12345", "PET_NNODES": "1:2"}, ("n1", "n2"))
    assert (step["MASTER_PORT"], torchrun_options(step)) == ("12345", ["1:2", "0", "fast1", "12345"])


def test_job_that_a_job_submits_inherits_nothing():
    lab = Lab()
    parent, child = lab.start(1, min_nodes=2), lab.start(2, required_nodes="n3")
    assert lab.environment(child, lab.environment(parent, {}, ("n1", "n2"))) == lab.environment(child)


def test_site_with_a_slurm_conf_gets_no_variables():
    site = Lab(LAB.with_(has_lab_defaults=False))
    assert site.environment(site.start(1, min_nodes=2), {}, ("n1", "n2")) == {}
