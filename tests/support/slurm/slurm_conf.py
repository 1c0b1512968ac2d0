"""The slurm.conf that the compatibility tests give to both real Slurm and FLURM.

Cluster `testc` has four partitions and the nodes n1-n4, with 2 CPUs and 1000 MiB each. n1 and n2 have the feature
`fast`, n3 and n4 `big`. Job IDs start at 70000, above every port and PID in a sandbox, so they can be recognised in any
output. The scheduler is tuned to react immediately; by default Slurm waits for seconds.
"""

NODES = ("n1", "n2", "n3", "n4")

TEMPLATE = """\
ClusterName=testc
SlurmctldHost={host}({address})
SlurmctldPort={port}
SlurmUser=root
AuthType=auth/munge
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool.%n
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd.%n.pid
SlurmctldLogFile={directory}/slurmctld.log
SlurmdLogFile={directory}/slurmd.%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SchedulerType=sched/backfill
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,bf_interval=1
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
PriorityType=priority/basic
DefMemPerCPU=100
FirstJobId=70000
ReturnToService=1
SlurmdTimeout=15
KillWait=2
SlurmdParameters=config_overrides
NodeName=DEFAULT CPUs=2 Sockets=1 CoresPerSocket=2 ThreadsPerCore=1 RealMemory=1000 State=UNKNOWN
NodeName=n[1-2] NodeHostname={host} NodeAddr={address} Port={node_ports_12} Feature=fast
NodeName=n[3-4] NodeHostname={host} NodeAddr={address} Port={node_ports_34} Feature=big
PartitionName=debug Nodes=n[1-4] Default=YES MaxTime=1:00:00 DefaultTime=10 State=UP
PartitionName=long Nodes=n[3-4] MaxTime=INFINITE State=UP
PartitionName=down Nodes=n[1-4] State=DOWN
PartitionName=drained Nodes=n[1-4] State=DRAIN
"""


def slurm_conf(
    host: str = "ctl",
    address: str = "127.0.0.1",
    port: int = 6817,
    first_node_port: int = 17001,
    directory: str = "/mnt/cluster",
    extra_lines: tuple[str, ...] = (),
) -> str:
    """Return a slurm.conf for a controller at `address:port` and four nodes from `first_node_port` up.

    `extra_lines` replace template lines with the same key. Node and partition lines are appended instead, except that a
    NodeName=DEFAULT line removes all of the template's nodes.
    """
    p = first_node_port
    replaced = {line.partition("=")[0] for line in extra_lines} - {"NodeName", "PartitionName"}
    if any(line.startswith("NodeName=DEFAULT") for line in extra_lines):
        replaced.add("NodeName")
    base_lines = [line for line in TEMPLATE.splitlines() if line.partition("=")[0] not in replaced]
    return "\n".join([*base_lines, *extra_lines, ""]).format(
        host=host,
        address=address,
        port=port,
        directory=directory,
        node_ports_12=f"[{p}-{p + 1}]",
        node_ports_34=f"[{p + 2}-{p + 3}]",
    )
