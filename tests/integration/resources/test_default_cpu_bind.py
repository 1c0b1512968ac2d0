"""The default CPU binding of steps that request none. The expected values match slurmctld 22.05 and 26.05."""

import pytest

from flurm.bridge import administration, configure
from flurm.bridge.jobs.cpu_bind import default_cpu_bind
from flurm.config import load
from flurm.config.cpu_bind import format_cpu_bind_flags, parse_cpu_bind, with_default_binding
from flurm.core import versions
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from protocol import messages as wire
from protocol.constants import CpuBind
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

SITE_CONF = """\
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
    ("plugin_param", "partition", "nodes", "expected"),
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
def test_node_default_overrides_partition_which_overrides_cluster(tmp_path, plugin_param, partition, nodes, expected):
    (tmp_path / "slurm.conf").write_text(f"{SITE_CONF}TaskPluginParam={plugin_param}\n")
    config = load(None, overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    command = configure.build_configure_command(config, now_s=0, keep_changes=True)
    cluster = apply(versions.switch_version(Cluster(), max(versions.VERSIONS)), command).cluster
    job = Job(id=1, spec=JobSpec(user_id=0, group_id=0), partition=partition, node_names=tuple(nodes.split()))
    assert format_cpu_bind_flags(default_cpu_bind(job, cluster, config)) == expected


@pytest.mark.parametrize(("requested", "expected"), [("", "none"), ("v", "verbose,none"), ("core", "cores")])
def test_explicit_step_binding_overrides_default(requested, expected):
    assert format_cpu_bind_flags(with_default_binding(parse_cpu_bind(requested), parse_cpu_bind("none"))) == expected


@pytest.mark.parametrize(
    ("change", "record"),
    [
        (administration.update_node, wire.NodeUpdate),
        (administration.update_partition, wire.PartitionUpdate),
        (administration.create_partition, wire.PartitionUpdate),
    ],
)
def test_update_with_two_binding_types_is_rejected(change, record):
    assert "one of" in change(record(cpu_bind=int(CpuBind.TO_CORES | CpuBind.TO_SOCKETS)), None).text


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("prefix", ["", f"{PROGRAMS}/flurm"], ids=["22.05", "own"])
def test_srun_applies_default_binding_updated_by_scontrol(prefix):
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", ("TaskPlugin=task/affinity", "TaskPluginParam=None"), slurmd=True) as site:
        # Otherwise FLURM's commands, run as root, would use the host's MUNGE key.
        site.client("mount -t tmpfs tmpfs /etc/munge")

        def bind_type_after(change):
            line = f"{prefix} {change} >&2 && {prefix} srun -w n1 -c2 printenv SLURM_CPU_BIND_TYPE"
            return site.client(line).stdout.strip()

        assert bind_type_after("scontrol ping") == "none"
        assert bind_type_after("scontrol update partitionname=debug cpubind=core") == "mask_cpu:"
        assert bind_type_after("scontrol update nodename=n1 cpubind=none") == "none"
        output = site.client(f"for each in node partition config; do {prefix} scontrol show $each; done").stdout
        assert all(text in output for text in (" CpuBind=none ", " CpuBind=cores ", "TaskPluginParam         = none\n"))
        assert bind_type_after("scontrol update nodename=n1 cpubind=off") == "mask_cpu:"
