"""What tasks are bound to whose step does not say. The choices are those that slurmctld 22.05 and 26.05 make."""

import pytest

from flurm.bridge import administration, configure
from flurm.bridge.jobs.binding import usual_binding
from flurm.config import load
from flurm.config.cpu_binds import binding_in_words, bits_of_binding, with_usual_binding
from flurm.core import machine
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from protocol import messages as wire
from protocol.constants import CpuBind
from tests.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

SITE = """\
ClusterName=site
SlurmctldHost=localhost
NodeName=plain
NodeName=sockets CpuBind=socket
NodeName=free CpuBind=none
NodeName=odd CpuBind=core,socket
PartitionName=all Nodes=ALL
PartitionName=threads Nodes=ALL CpuBind=thread
"""


@pytest.mark.keys(
    "NodeName.CpuBind", "PartitionName.CpuBind", "TaskPluginParam.Cores", "TaskPluginParam.None",
    "TaskPluginParam.Sockets", "TaskPluginParam.Threads", "TaskPluginParam.Verbose",
)  # fmt: skip
@pytest.mark.parametrize(
    ("of_site", "partition", "nodes", "usual"),
    [
        ("SlurmdOffSpec", "all", "plain", ""),
        ("None", "all", "plain", "none"),
        ("Sockets", "all", "odd", "sockets"),
        ("threads", "all", "plain", "threads"),
        ("Cores,Verbose", "all", "plain", "verbose,cores"),
        ("Cores,Verbose", "threads", "plain", "threads"),
        ("Cores,Verbose", "threads", "free", "none"),
        ("Cores", "threads", "plain sockets", "sockets"),
        ("Cores", "threads", "sockets free", "threads"),
        ("Cores", "all", "sockets free", "cores"),
    ],
)
def test_nodes_come_before_the_partition_and_that_before_the_site(tmp_path, of_site, partition, nodes, usual):
    (tmp_path / "slurm.conf").write_text(f"{SITE}TaskPluginParam={of_site}\n")
    config = load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    command = configure.command(config, now_s=0, keep_changes=True)
    cluster = apply(machine.switch(Cluster(), max(machine.VERSIONS)), command).cluster
    job = Job(id=1, spec=JobSpec(user_id=0, group_id=0), partition=partition, node_names=tuple(nodes.split()))
    assert binding_in_words(usual_binding(job, cluster, config)) == usual


@pytest.mark.parametrize(("wish", "bound"), [("", "none"), ("v", "verbose,none"), ("core", "cores")])
def test_a_step_that_names_a_way_has_it(wish, bound):
    assert binding_in_words(with_usual_binding(bits_of_binding(wish), bits_of_binding("none"))) == bound


@pytest.mark.parametrize(
    ("change", "record"),
    [
        (administration.update_node, wire.NodeUpdate),
        (administration.update_partition, wire.PartitionUpdate),
        (administration.create_partition, wire.PartitionUpdate),
    ],
)
def test_a_change_to_two_ways_is_refused(change, record):
    assert "one of" in change(record(cpu_bind=int(CpuBind.TO_CORES | CpuBind.TO_SOCKETS)), None).text


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("commands", ["", f"{PROGRAMS}/flurm"], ids=["22.05", "own"])
def test_srun_hears_of_it_and_scontrol_changes_it(commands):
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", ("TaskPlugin=task/affinity", "TaskPluginParam=None"), slurmd=True) as site:
        site.client("mount -t tmpfs tmpfs /etc/munge")  # root's own commands would take this machine's key

        def after(change):
            line = f"{commands} {change} >&2 && {commands} srun -w n1 -c2 printenv SLURM_CPU_BIND_TYPE"
            return site.client(line).stdout.strip()

        assert after("scontrol ping") == "none"
        assert after("scontrol update partitionname=debug cpubind=core") == "mask_cpu:"
        assert after("scontrol update nodename=n1 cpubind=none") == "none"
        shown = site.client(f"for each in node partition config; do {commands} scontrol show $each; done").stdout
        assert all(each in shown for each in (" CpuBind=none ", " CpuBind=cores ", "TaskPluginParam         = none\n"))
        assert after("scontrol update nodename=n1 cpubind=off") == "mask_cpu:"
