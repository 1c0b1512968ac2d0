"""slurm.conf in, slurm.conf out, and what `scontrol show config` is told."""

from pathlib import Path

import pytest

from flurm.config import Config, ConfigError, Machine, load, load_or_create_munge_key, render_slurm_conf, show
from flurm.config.addresses import every_address

HOST = Machine(hostname="ctl1")

SITE = """
# two controllers, a GPU queue
clustername=site
SlurmctldHost=ctl1(10.0.0.1)
SlurmctldHost=ctl2(10.0.0.2)
SlurmctldPort=7117
StateSaveLocation=/var/spool/ctld
SlurmdSpoolDir=/var/spool/slurmd.%n
SlurmdTimeout=60
KillWait=3
SelectTypeParameters=CR_Core_Memory
SchedulerParameters=bf_interval=5,\\
enable_user_top
DefMemPerCPU=50
PriorityWeightTRES="CPU=1000,Mem=500"
AuthInfo=socket=/run/other.socket,ttl=60
NodeName=DEFAULT CPUs=4 CoresPerSocket=4 RealMemory=4000
NodeName=n[1-4] NodeAddr=10.0.1.[1-4] Feature=f1,f2 Gres=gpu:a100:2
NodeName=big CPUs=64 Feature=fat Port=7000 # the large one
NodeSet=fats Feature=fat
PartitionName=DEFAULT MaxTime=30 PriorityTier=3
PartitionName=debug Nodes=n[1-4] Default=YES DefaultTime=1:30
PartitionName=all Nodes=ALL Default=YES MaxTime=2-0 OverSubscribe=FORCE:2
PartitionName=large Nodes=fats,n1 Priority=7 MaxTime=UNLIMITED AllowGroups=staff
"""


def site(tmp_path: Path, text: str = SITE, extra: str = "") -> Config:
    (tmp_path / "slurm.conf").write_text(text)
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nslurm_conf = "slurm.conf"\n{extra}')
    return load(tmp_path / "flurm.toml", machine=HOST)


def refusal(tmp_path: Path, text: str) -> str:
    with pytest.raises(ConfigError) as refused:
        site(tmp_path, text)
    return str(refused.value).removeprefix(f"{tmp_path}/")


def test_the_common_keys_of_a_site_become_the_configuration(tmp_path):
    config = site(tmp_path)
    assert (config.cluster_name, config.slurmctld_port, config.slurmctld_host) == ("site", 7117, "10.0.0.1")
    assert [each.name for each in config.controllers] == ["ctl1", "ctl2"]
    assert (config.kill_wait, config.def_mem_per_cpu, config.heartbeat_timeout) == (3, 50, 60000)
    assert (config.munge_socket, config.munge_ttl) == ("/run/other.socket", 60)
    assert config.state_dir == "/var/spool/ctld/flurm"
    assert config.spool_dir_of("n1", "h1") == "/var/spool/slurmd.n1"
    assert config.scheduler_parameters == "bf_interval=5,enable_user_top"


@pytest.mark.parametrize(
    ("extra", "ports", "text"),
    [("", (7117, 4), "7117-7120"), ("slurmctld_port = 6000", (6000, 1), "6000")],
)
def test_a_range_of_ports_is_listened_on_and_told_unless_flurm_toml_names_one(tmp_path, extra, ports, text):
    config = site(tmp_path, SITE.replace("7117", "7117-7120"), extra)
    shown = show.values(config)
    assert (config.slurmctld_port, config.slurmctld_port_count) == ports
    assert (shown["slurmctld_port"], shown["slurmctld_port_count"]) == ports
    assert f"SlurmctldPort={text}\n" in render_slurm_conf(config)


def test_slurms_programs_are_told_to_use_ipv6_where_a_controller_has_no_other_address(tmp_path):
    text = "SlurmctldHost=ctl1(::1)\nCommunicationParameters=NoAddrCache"
    missing, there = site(tmp_path, text), site(tmp_path, f"{text},EnableIPv6")
    assert missing.warnings == (
        "Slurm's programs need CommunicationParameters=EnableIPv6 to reach the controller address ::1",
    )
    assert there.warnings == ()
    for config in (missing, there):
        assert "CommunicationParameters=NoAddrCache,EnableIPv6\n" in render_slurm_conf(config)
    assert every_address(missing) == every_address(there), "node daemons listen where those programs go"
    assert "EnableIPv6" not in render_slurm_conf(site(tmp_path))


@pytest.mark.parametrize(
    ("text", "is_told"),
    [("DefMemPerCPU=10", True), ("DefMemPerCPU=0", False), ("SelectTypeParameters=CR_Core", False)],
)
def test_a_site_is_told_that_a_partition_cannot_have_jobs_count_for_no_memory(tmp_path, text, is_told):
    text += "\nPartitionName=zero DefMemPerCPU=0"
    assert ["DefMemPerCPU=0 is ignored" in each for each in site(tmp_path, text).warnings] == [True] * is_told


@pytest.mark.parametrize(("timeout", "extra", "silent_s"), [
    ("SlurmdTimeout=60", "", 60),
    ("SlurmdTimeout=900", "", 900),
    ("", "", 300),
    ("SlurmdTimeout=900", "heartbeat_interval = 1000", 900),
    ("SlurmdTimeout=900", "heartbeat_interval = 1000\nnode_down_threshold = 4", 4),
])  # fmt: skip
def test_a_node_may_be_silent_for_slurmd_timeout_unless_flurm_toml_counts_heartbeats(
    tmp_path, timeout, extra, silent_s
):
    config = site(tmp_path, SITE.replace("SlurmdTimeout=60", timeout), extra)
    assert config.beats_until_down * config.heartbeat_interval == silent_s * 1000


def test_slurms_own_defaults_rule_what_its_file_leaves_out(tmp_path):
    config = site(tmp_path)
    assert (config.max_job_count, config.default_time_limit, config.max_time_limit) == (10000, None, None)
    assert (config.return_to_service, config.slurm_user, config.slurmd_user) == (0, "root", "root")


def test_default_records_and_host_lists_make_the_nodes(tmp_path):
    nodes = site(tmp_path).nodes
    assert [each.name for each in nodes] == ["big", "n1", "n2", "n3", "n4"]
    assert (nodes[3].address, nodes[3].sockets, nodes[3].features) == ("10.0.1.3", 1, ("f1", "f2"))
    assert (nodes[0].cpus, nodes[0].sockets, nodes[0].port) == (64, 16, 7000)


# What slurmctld 22.05 gives three nodes.
@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("17001-17003", [17001, 17002, 17003]),
        ("[17001-17003]", [17001, 17002, 17003]),
        ("17001-17002,17005", [17001, 17002, 17005]),
        ("17001", [17001, 17001, 17001]),
    ],
)
def test_several_node_daemons_of_one_host_have_a_port_each(tmp_path, text, ports):
    found = site(tmp_path, f"NodeName=n[1-3] NodeHostname=h NodeAddr=10.0.0.1 Port={text}\n").nodes
    assert [each.port for each in found] == ports


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("17001-17004", "expected 1 or 3 values (one per node) in port '17001-17004', found 4"),
        ("65534-65536", "expected a port from 1 to 65535"),
        ("17001-17003x", "17001-17003x"),
    ],
)
def test_ports_that_do_not_fit_the_nodes_are_refused(tmp_path, text, told):
    assert told in refusal(tmp_path, f"NodeName=n[1-3] NodeAddr=10.0.0.1 Port={text}\n")


def test_partitions_follow_slurms_rules(tmp_path):
    debug, everything, large = site(tmp_path).partitions
    assert (debug.default, everything.default) == (False, True)
    assert (debug.default_time, debug.max_time, everything.max_time, large.max_time) == (2, 30, 2880, None)
    assert (everything.max_share, everything.all_nodes, len(everything.nodes)) == (0x8002, True, 5)
    assert (large.nodes, large.priority_tier, large.priority_job_factor) == (("big", "n1"), 7, 7)
    assert large.allow_groups == ("staff",)


# What real slurmctld 22.05 makes of these lines: (cpus, boards, sockets, cores, threads).
@pytest.mark.parametrize(
    ("line", "shape"),
    [
        ("CPUs=8", (8, 1, 8, 1, 1)),
        ("CPUs=8 Boards=2", (8, 2, 8, 1, 1)),
        ("CPUs=8 CoresPerSocket=2", (8, 1, 4, 2, 1)),
        ("CoresPerSocket=4", (4, 1, 1, 4, 1)),
        ("CPUs=8 ThreadsPerCore=2", (8, 1, 4, 1, 2)),
        ("Sockets=2 CoresPerSocket=2 ThreadsPerCore=2", (8, 1, 2, 2, 2)),
        ("CPUs=5 Sockets=2 CoresPerSocket=2", (4, 1, 2, 2, 1)),
        ("SocketsPerBoard=2 Boards=2", (4, 2, 4, 1, 1)),
        ("CPUs=4 Sockets=2 CoresPerSocket=2 ThreadsPerCore=2", (4, 1, 2, 2, 2)),
        ("Sockets=2", (2, 1, 2, 1, 1)),
        ("", (1, 1, 1, 1, 1)),
    ],
)
def test_processors_are_counted_as_slurm_counts_them(tmp_path, line, shape):
    (node,) = site(tmp_path, f"NodeName=a {line}\n").nodes
    assert (node.cpus, node.boards, node.sockets, node.cores_per_socket, node.threads_per_core) == shape


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\nKilWait=3\n", "slurm.conf:2: KilWait = '3': unknown key; did you mean KillWait?"),
        ("KillWait=x\n", "slurm.conf:1: KillWait = 'x': expected a whole number from 0 to 65535"),
        ("TLSType=tls/s2n\n", "slurm.conf:1: TLSType = 'tls/s2n': expected tls/none: FLURM does not support TLS"),
        ("SlurmctldPort=6820-6817\n", "slurm.conf:1: SlurmctldPort = '6820-6817': expected a port from 1 to 65535, or"),
        ("NodeName=a CPU=3\n", "slurm.conf:1: CPU = '3': unknown key in a NodeName line; did you mean CPUs?"),
        ("NodeName=a\nPartitionName=p Nodes=ab\n", "slurm.conf:2: Nodes = 'ab': unknown node ab"),
        (
            "MaxJobId=8\nFirstJobId=9\n",
            "slurm.conf:1: MaxJobId = '8': MaxJobId (8) must not be less than FirstJobId (9)",
        ),
        ("KillWait\n", "slurm.conf:1: expected Key=Value, found 'KillWait'"),
        ("include slurm.conf\n", None),
        (
            "NodeName=a CPUs=2 Sockets=2 CoresPerSocket=2 ThreadsPerCore=2\n",
            "slurm.conf:1: NodeName = 'a': the CPU count must equal the node's number of cores (4) or threads (8)",
        ),
    ],
)
def test_a_mistake_is_refused_with_place_and_remedy(tmp_path, text, message):
    found = refusal(tmp_path, text)
    assert found.startswith(message) if message else "includes itself" in found


def test_included_files_are_read_in_place(tmp_path):
    (tmp_path / "nodes.conf").write_text("NodeName=a[1-2]\n")
    assert len(site(tmp_path, "Include nodes.conf\nPartitionName=p Nodes=ALL\n").partitions[0].nodes) == 2


def test_what_is_rendered_reads_back_as_the_same_nodes_and_partitions(tmp_path):
    config = site(tmp_path)
    again = site(tmp_path, render_slurm_conf(config, for_client=False))
    assert (again.nodes, again.partitions, again.controllers) == (config.nodes, config.partitions, config.controllers)
    assert again.slurm["PriorityWeightTRES"] == "CPU=1000,Mem=500"


@pytest.mark.parametrize(
    ("lines", "written"),
    [
        ("NodeName=n[1-500] NodeAddr=10.0.1.[1-250],10.0.2.[1-250] CPUs=4", 1),
        ("NodeName=n[1-500] NodeHostname=h[1-500]", 1),
        ("NodeName=n[1-3] NodeHostname=h NodeAddr=10.0.0.1 Port=[17001-17003]", 3),
        ("NodeName=n1 NodeAddr=fd00::1\nNodeName=n2 NodeAddr=fd00::2", 2),
        ("NodeName=n[1-2] BcastAddr=10.1.0.[1-2]", 2),
        ("NodeName=n1 NodeHostname=h1 NodeAddr=n1", 1),
        ("NodeName=n1\nNodeName=n2 CPUs=2\nNodeName=n3", 3),
    ],
)
def test_nodes_that_are_alike_share_a_line_and_read_back_the_same(tmp_path, lines, written):
    config = site(tmp_path, lines + "\nPartitionName=p Nodes=ALL\n")
    text = render_slurm_conf(config)
    assert text.count("NodeName=") == written
    assert site(tmp_path, text).nodes == config.nodes


def test_clients_are_told_the_priority_type_as_sprio_of_22_05_takes_it_for_basic_otherwise():
    assert "\nPriorityType=priority/multifactor\n" in render_slurm_conf(load(None, machine=HOST))


def test_srun_is_told_that_tasks_are_bound_where_flurmd_binds_them(tmp_path):
    own = load(None, machine=HOST)
    assert "\nTaskPlugin=task/affinity\n" in render_slurm_conf(own)
    assert show.values(own, "22.05")["task_plugin"] == "task/affinity"
    assert "TaskPlugin" not in render_slurm_conf(site(tmp_path))
    unbound = load(None, overrides={"slurm.TaskPlugin": "task/none"}, machine=HOST)
    assert "\nTaskPlugin=task/none\n" in render_slurm_conf(unbound)


def test_clients_are_not_told_the_servers_paths(tmp_path):
    assert "StateSaveLocation" not in render_slurm_conf(site(tmp_path))


def test_show_config_answers_as_slurm_does_for_the_same_file(tmp_path):
    old = show.values(site(tmp_path), "22.05", next_job_id=7)
    new = show.values(site(tmp_path), "24.11")
    assert (old["select_type_param"], old["def_mem_per_cpu"], old["next_job_id"]) == (20, 50 | 1 << 63, 7)
    assert (old["control_machine"], old["control_addr"]) == (["ctl1", "ctl2"], ["10.0.0.1", "10.0.0.2"])
    assert (old["mpi_default"], new["mpi_default"], old["epilog"], new["epilog"]) == ("none", None, None, [])
    assert (old["priority_flags"], old["conf_flags"], old["cpu_freq_govs"]) == (32, 64, 2256535552)
    assert (old["tree_width"], new["tree_width"]) == (50, 16)
    assert (old["suspend_time"], old["priority_decay_hl"], old["prolog_epilog_timeout"]) == (0xFFFFFFFF, 604800, 65534)


def test_a_key_is_made_once_and_only_for_its_owner(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.config.munge_key.SYSTEM_KEY", str(tmp_path / "absent"))
    config = load(None, overrides={"state_dir": str(tmp_path / "state")}, machine=HOST)
    key = load_or_create_munge_key(config)
    assert (len(key), load_or_create_munge_key(config)) == (128, key)
    assert (tmp_path / "state/munge.key").stat().st_mode & 0o777 == 0o600


def munge_key(path: Path, length: int, mode: int) -> bytes:
    """What becomes of a key of so many bytes."""
    path.write_bytes(bytes(length))
    path.chmod(mode)
    return load_or_create_munge_key(load(None, overrides={"munge_key": str(path)}, machine=HOST))


def test_a_munge_key_may_have_any_length_that_munged_takes(tmp_path):
    assert [len(munge_key(tmp_path / "key", length, 0o600)) for length in (32, 1025, 3 << 20)] == [32, 1025, 3 << 20]
    with pytest.raises(ConfigError, match="expected a key of 32 bytes or more, found 31"):
        munge_key(tmp_path / "key", 31, 0o600)
    with pytest.raises(ConfigError, match="expected a key of at most 16 MiB"):
        munge_key(tmp_path / "key", (16 << 20) + 1, 0o600)


# What munged 0.5.15 refuses, and what it takes.
@pytest.mark.parametrize("mode", [0o640, 0o620, 0o604, 0o602])
def test_a_munge_key_that_others_have_too_is_refused_with_the_remedy(tmp_path, mode):
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*only its owner may have access.*chmod 0600"):
        munge_key(tmp_path / "key", 128, mode)


@pytest.mark.parametrize("mode", [0o400, 0o700, 0o611])
def test_a_munge_key_of_its_owner_alone_is_taken(tmp_path, mode):
    assert munge_key(tmp_path / "key", 128, mode) == bytes(128)


@pytest.mark.parametrize(("release", "bits"), [("25.05", 0x800F), ("25.11", 0x1FF)])
def test_the_states_of_health_checks_are_told_in_the_bits_of_the_release_that_asks(release, bits):
    config = Config(slurm={"HealthCheckNodeState": "CYCLE,ANY"}, health_check_node_state=frozenset({"cycle", "any"}))
    assert show.values(config, release)["health_check_node_state"] == bits
