"""Sites shaped like those of Google's cluster-toolkit, Nebius Soperator and SchedMD Slinky, without cgroups."""

import os

import pytest

from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.vendor_site import VendorSite
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONFIGLESS = "--conf-server ctl:6817"
STATES = "sinfo -h -N -p main -o %T"

TOOLKIT = {
    "slurm.conf": """
SelectTypeParameters=CR_Core_Memory
AuthInfo=cred_expire=200
ReturnToService=2
MaxNodeCount=5000
AccountingStoreFlags=job_comment
include generated.conf
""",
    "generated.conf": """
SlurmctldParameters=enable_configless,idle_on_node_suspend,cloud_dns
SchedulerParameters=salloc_wait_nodes,ignore_prefer_validation,bf_continue
LaunchParameters=use_interactive_step,enable_nss_slurm
TopologyParam=SwitchAsNodeRank
TreeWidth=64
ResumeProgram=/etc/slurm/create
SuspendProgram=/etc/slurm/delete
ResumeFailProgram=/etc/slurm/delete
ResumeRate=0
SuspendRate=0
ResumeTimeout=200
SuspendTimeout=2
NodeName=n[1-2] State=CLOUD Boards=1 SocketsPerBoard=1 CoresPerSocket=2 RealMemory=900 Gres=gpu:2
NodeSet=burst Nodes=n[1-2]
NodeSet=joined Feature=joined
PartitionName=main Nodes=burst Default=YES DefMemPerCPU=400 SuspendTime=200 Oversubscribe=Exclusive PowerDownOnIdle=YES
PartitionName=joined Nodes=joined Topology=topology/tree
SuspendExcParts=joined
""",
    "gres.conf": "NodeName=n[1-2] Name=gpu File=/dev/nvidia[0-1]\n",
    "topology.yaml": """
- topology: topology/tree
  cluster_default: true
  tree:
    switches:
    - {switch: zone, children: rack}
    - {switch: rack, nodes: 'n[1-2]'}
""",
}
SOPERATOR = {
    "slurm.conf": f"""
SlurmctldParameters=enable_stepmgr,cloud_dns,idle_on_node_suspend,conmgr_max_connections=256,conmgr_threads=8
SchedulerParameters=extra_constraints,pack_serial_at_end,defer_batch,sbatch_wait_nodes,nohold_on_prolog_fail
SelectTypeParameters=CR_Core_Memory,CR_CORE_DEFAULT_DIST_BLOCK
PrologFlags=contain
MpiDefault=pmi2
CliFilterPlugins=cli_filter/user_defaults
PropagateResourceLimits=NONE
MetricsType=metrics/openmetrics
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
ReturnToService=2
MaxNodeCount=64
HealthCheckProgram=/etc/slurm/check
HealthCheckNodeState=REBOOT_ONLY
RebootProgram=/etc/slurm/restart
PowerAction=replace-pod Location=slurmd Program="/etc/slurm/replace --gently"
ResumeProgram=/etc/slurm/scale
SuspendProgram=/etc/slurm/scale
ResumeTimeout=600
SuspendTime=600
SuspendExcNodes=n[1-2]
ReconfigFlags=KeepPowerSaveSettings
TopologyPlugin=topology/tree
NodeName=n[1-2] State=CLOUD CoresPerSocket={os.cpu_count()} RealMemory=900 Gres=gpu:nvidia_h100:2
NodeSet=workers Nodes=n[1-2]
PartitionName=main Nodes=workers Default=YES OverSubscribe=YES PriorityTier=5
PartitionName=checks Nodes=ALL Hidden=YES PreemptMode=OFF
PartitionName=empty Nodes=""
""",
    "gres.conf": "AutoDetect=nvidia\n",
    "topology.conf": "SwitchName=root Switches=unplaced\nSwitchName=unplaced Nodes=n[1-2]\n",
}
SLINKY = {
    "slurm.conf": """
AuthType=auth/slurm
CredType=cred/slurm
AuthInfo=use_client_ids
SlurmctldParameters=reconfig_on_restart,enable_configless
MetricsType=metrics/openmetrics
MaxNodeCount=64
Prolog=prepare
NodeSet=pods Feature=pods
PartitionName=main Nodes=pods Default=YES
""",
    "gres.conf": "AutoDetect=nvidia\n",
    "topology.yaml": """
- topology: fabric
  cluster_default: true
  tree:
    switches:
    - {switch: spine, children: 'leaf[1-2]'}
    - {switch: leaf1, nodes: ''}
    - {switch: leaf2, nodes: ''}
""",
}


@pytest.fixture(params=["slurmd", "flurmd"])
def site(request):
    if reason := skip_reason("26.05"):
        pytest.skip(reason)
    with VendorSite(request.param) as site:
        yield site


def submit_gpu_job(site, options=""):
    task = "echo $(hostname):$CUDA_VISIBLE_DEVICES"
    site.write("/mnt/alice/job", f"#!/bin/sh\nsrun sh -c '{task}'\n", "alice")
    return site.output(f"sbatch --parsable -N2 --gpus-per-node=2 -o out {options} job", "alice")


def check_gpu_job(site, job):
    site.wait_for("sort /mnt/alice/out", "n1:0,1 n2:0,1")
    accounted = f"sacct -nPX -j {job} -o state,alloctres | grep -oE '^[A-Z]+|gres/gpu=[0-9]+'"
    site.wait_for(accounted, "COMPLETED gres/gpu=4", foreign=True)


def check_srun(site):
    assert sorted(site.output("srun -N2 hostname", "alice").split()) == ["n1", "n2"]


def test_toolkit_creates_instances_for_jobs_and_deletes_them(site):
    site.start(TOOLKIT, "create delete")
    site.wait_for(STATES, "idle~ idle~")
    job = submit_gpu_job(site)
    site.wait_for_calls("create", "n[1-2]")
    for node in ("n1", "n2"):
        site.start_node(node, f"-b {CONFIGLESS}")
    check_gpu_job(site, job)
    site.wait_for("sed -n 's/^delete //p' /mnt/cluster/calls | xargs -n1 scontrol show hostnames | sort -u", "n1 n2")
    for node in ("n1", "n2"):
        site.stop(node)
    site.wait_for(STATES, "idle~ idle~")

    site.output("rm /mnt/cluster/calls")
    site.spawn(["srun", "-N2", "hostname"], "/mnt/alice/hosts", "alice")
    site.wait_for_calls("create", "n[1-2]")
    for node in ("n1", "n2"):
        site.start_node(node, f"-b {CONFIGLESS}")
    site.wait_for("grep -v ^srun: /mnt/alice/hosts | sort", "n1 n2")


@pytest.mark.keys("HealthCheckNodeState.REBOOT_ONLY")
def test_soperator_runs_jobs_and_replaces_a_worker_through_a_power_action(site):
    def start_worker(node):
        site.output(f"scontrol update nodename={node} nodeaddr=10.78.0.{node[1]} topology=default:root:rack-{node}")
        site.start_node(node, f"""-b --instance-id vm-{node} --extra '{{"zone": "a"}}'""")

    site.start(SOPERATOR, "check restart replace scale")
    start_worker("n1")
    start_worker("n2")
    site.wait_for(STATES, "idle idle")
    assert "InstanceId=vm-n1" in site.output("scontrol show node n1")
    assert "Nodes=n2" in site.output("scontrol show topology | grep SwitchName=rack-n2")
    check_gpu_job(site, submit_gpu_job(site, "--extra zone=a"))

    site.post("nodes/reboot", {"nodes": "n1", "asap": True, "reason": "update", "power_action": "replace-pod"})
    site.wait_for_calls("replace", "--gently n1")
    site.stop("n1")
    site.wait_for(f"echo $(($(date +%s) > {site.output('date +%s')} + 1))", "1")  # Boot times are whole seconds.
    start_worker("n1")
    site.wait_for(STATES, "idle idle")
    site.wait_for_calls("check", "n1")
    check_srun(site)
    site.output("scontrol reboot n2")
    site.wait_for_calls("restart", "n2")


@pytest.mark.keys("SlurmctldParameters.reconfig_on_restart")
def test_slinky_pods_join_and_get_new_files_after_a_controller_restart(site):
    site.start(SLINKY, "prepare")
    for node, topology in (("n1", "fabric:leaf1"), ("n2", "")):
        conf = f"Features=pods Gres=gpu:2 Topology={topology}"
        site.start_node(node, f"-Z {CONFIGLESS} --conf '{conf}'")
    site.wait_for(STATES, "idle idle")
    for url in ("ctl:6817/livez", "ctl:6817/metrics/nodes", "10.78.0.1:6818/livez", "10.78.0.1:6818/readyz"):
        site.output(f"curl -fsS {url}")
    assert "Nodes=n1" in site.output("scontrol show topology | grep SwitchName=leaf1")
    site.post("node/n2", {"topology_str": "fabric:leaf2"})
    assert "Nodes=n2" in site.output("scontrol show topology | grep SwitchName=leaf2")
    check_gpu_job(site, submit_gpu_job(site))
    site.wait_for_calls("prepare", "n1", "n2")

    site.stop("ctl")
    site.output("echo KillWait=17 >> /etc/slurm/slurm.conf")
    site.start_controller()
    for node in ("n1", "n2"):
        on_node = f"nsenter --mount --root --target $(cat /mnt/cluster/{node}.pid)"
        site.wait_for(f"{on_node} grep KillWait /run/slurm/conf/slurm.conf", "KillWait=17")
    check_srun(site)


def test_reboot_program_may_name_an_action_on_the_node(site):
    conf = """
RebootProgram=soft
PowerAction=soft Location=slurmd Program="/etc/slurm/restart $HOME"
PowerAction=hard Location=slurmctld Program="/etc/slurm/bmc cycle"
NodeName=n[1-2]
PartitionName=main Nodes=n1
"""
    site.start({"slurm.conf": conf}, "restart bmc")
    site.start_node("n1", "")
    site.wait_for(STATES, "idle")
    assert site.run("scontrol reboot action=hard n1", "alice").exit == 1
    site.output("scontrol reboot n1 && scontrol reboot action=hard n2")
    site.wait_for_calls("restart", "$HOME n1")
    site.wait_for_calls("bmc", "cycle n2")
