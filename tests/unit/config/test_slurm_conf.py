"""Tests of reading and generating slurm.conf, and of the values for `scontrol show config`."""

from pathlib import Path

import pytest

from flurm.config import Config, ConfigError, Machine, load, load_or_create_munge_key, render_slurm_conf, show
from flurm.config.addresses import wildcard_address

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


def load_site(tmp_path: Path, text: str = SITE, extra: str = "") -> Config:
    """Load a slurm.conf with `text` through a flurm.toml that has the `extra` lines."""
    (tmp_path / "slurm.conf").write_text(text)
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nslurm_conf = "slurm.conf"\n{extra}')
    return load(tmp_path / "flurm.toml", machine=HOST)


def load_error(tmp_path: Path, text: str) -> str:
    """Return the error message for an invalid slurm.conf, without the directory."""
    with pytest.raises(ConfigError) as error:
        load_site(tmp_path, text)
    return str(error.value).removeprefix(f"{tmp_path}/")


def test_common_keys_are_loaded(tmp_path):
    config = load_site(tmp_path)
    assert (config.cluster_name, config.slurmctld_port, config.slurmctld_host) == ("site", 7117, "10.0.0.1")
    assert [controller.name for controller in config.controllers] == ["ctl1", "ctl2"]
    assert (config.kill_wait, config.def_mem_per_cpu, config.heartbeat_timeout) == (3, 50, 60000)
    assert (config.munge_socket, config.munge_ttl) == ("/run/other.socket", 60)
    assert config.state_dir == "/var/spool/ctld/flurm"
    assert config.node_spool_dir("n1", "h1") == "/var/spool/slurmd.n1"
    assert config.scheduler_parameters == "bf_interval=5,enable_user_top"


@pytest.mark.parametrize(
    ("extra", "ports", "text"),
    [("", (7117, 4), "7117-7120"), ("slurmctld_port = 6000", (6000, 1), "6000")],
)
def test_port_range_is_used_unless_flurm_toml_sets_port(tmp_path, extra, ports, text):
    config = load_site(tmp_path, SITE.replace("7117", "7117-7120"), extra)
    values = show.config_fields(config)
    assert (config.slurmctld_port, config.slurmctld_port_count) == ports
    assert (values["slurmctld_port"], values["slurmctld_port_count"]) == ports
    assert f"SlurmctldPort={text}\n" in render_slurm_conf(config)


def test_enable_ipv6_is_added_for_ipv6_only_controller(tmp_path):
    text = "SlurmctldHost=ctl1(::1)\nCommunicationParameters=NoAddrCache"
    missing, enabled = load_site(tmp_path, text), load_site(tmp_path, f"{text},EnableIPv6")
    assert missing.warnings == (
        "Slurm's programs need CommunicationParameters=EnableIPv6 to reach the controller address ::1",
    )
    assert enabled.warnings == ()
    for config in (missing, enabled):
        assert "CommunicationParameters=NoAddrCache,EnableIPv6\n" in render_slurm_conf(config)
    assert wildcard_address(missing) == wildcard_address(enabled), "the listen address must not depend on EnableIPv6"
    assert "EnableIPv6" not in render_slurm_conf(load_site(tmp_path))


@pytest.mark.parametrize(
    ("text", "warns"),
    [("DefMemPerCPU=10", True), ("DefMemPerCPU=0", False), ("SelectTypeParameters=CR_Core", False)],
)
def test_ignored_zero_partition_memory_default_gives_warning(tmp_path, text, warns):
    text += "\nPartitionName=zero DefMemPerCPU=0"
    assert ["DefMemPerCPU=0 is ignored" in warning for warning in load_site(tmp_path, text).warnings] == [True] * warns


@pytest.mark.parametrize(("timeout", "extra", "timeout_s"), [
    ("SlurmdTimeout=60", "", 60),
    ("SlurmdTimeout=900", "", 900),
    ("", "", 300),
    ("SlurmdTimeout=900", "heartbeat_interval = 1000", 900),
    ("SlurmdTimeout=900", "heartbeat_interval = 1000\nnode_down_threshold = 4", 4),
])  # fmt: skip
def test_slurmd_timeout_applies_unless_heartbeat_threshold_is_set(tmp_path, timeout, extra, timeout_s):
    config = load_site(tmp_path, SITE.replace("SlurmdTimeout=60", timeout), extra)
    assert config.max_missed_heartbeats * config.heartbeat_interval == timeout_s * 1000


def test_omitted_keys_get_slurm_defaults(tmp_path):
    config = load_site(tmp_path)
    assert (config.max_job_count, config.default_time_limit, config.max_time_limit) == (10000, None, None)
    assert (config.return_to_service, config.slurm_user, config.slurmd_user) == (0, "root", "root")


def test_nodes_are_built_from_default_lines_and_hostlists(tmp_path):
    nodes = load_site(tmp_path).nodes
    assert [node.name for node in nodes] == ["big", "n1", "n2", "n3", "n4"]
    assert (nodes[3].address, nodes[3].sockets, nodes[3].features) == ("10.0.1.3", 1, ("f1", "f2"))
    assert (nodes[0].cpus, nodes[0].sockets, nodes[0].port) == (64, 16, 7000)


# The ports that slurmctld 22.05 assigns to three nodes.
@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("17001-17003", [17001, 17002, 17003]),
        ("[17001-17003]", [17001, 17002, 17003]),
        ("17001-17002,17005", [17001, 17002, 17005]),
        ("17001", [17001, 17001, 17001]),
    ],
)
def test_nodes_on_one_host_get_one_port_each(tmp_path, text, ports):
    nodes = load_site(tmp_path, f"NodeName=n[1-3] NodeHostname=h NodeAddr=10.0.0.1 Port={text}\n").nodes
    assert [node.port for node in nodes] == ports


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("17001-17004", "expected 1 or 3 values (one per node) in port '17001-17004', found 4"),
        ("65534-65536", "expected a port from 1 to 65535"),
        ("17001-17003x", "17001-17003x"),
    ],
)
def test_invalid_node_port_range_is_rejected(tmp_path, text, message):
    assert message in load_error(tmp_path, f"NodeName=n[1-3] NodeAddr=10.0.0.1 Port={text}\n")


def test_partitions_follow_slurms_rules(tmp_path):
    debug, everything, large = load_site(tmp_path).partitions
    assert (debug.default, everything.default) == (False, True)
    assert (debug.default_time, debug.max_time, everything.max_time, large.max_time) == (2, 30, 2880, None)
    assert (everything.max_share, everything.all_nodes, len(everything.nodes)) == (0x8002, True, 5)
    assert (large.nodes, large.priority_tier, large.priority_job_factor) == (("big", "n1"), 7, 7)
    assert large.allow_groups == ("staff",)


# How slurmctld 22.05 interprets these lines: (cpus, boards, sockets, cores, threads).
@pytest.mark.parametrize(
    ("line", "topology"),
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
def test_cpu_topology_is_derived_like_slurm(tmp_path, line, topology):
    (node,) = load_site(tmp_path, f"NodeName=a {line}\n").nodes
    assert (node.cpus, node.boards, node.sockets, node.cores_per_socket, node.threads_per_core) == topology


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
def test_error_has_location_and_remedy(tmp_path, text, message):
    actual = load_error(tmp_path, text)
    assert actual.startswith(message) if message else "includes itself" in actual


def test_included_files_are_read_in_place(tmp_path):
    (tmp_path / "nodes.conf").write_text("NodeName=a[1-2]\n")
    assert len(load_site(tmp_path, "Include nodes.conf\nPartitionName=p Nodes=ALL\n").partitions[0].nodes) == 2


def test_rendered_conf_round_trips_nodes_and_partitions(tmp_path):
    config = load_site(tmp_path)
    reloaded = load_site(tmp_path, render_slurm_conf(config, for_client=False))
    assert (reloaded.nodes, reloaded.partitions, reloaded.controllers) == (
        config.nodes,
        config.partitions,
        config.controllers,
    )
    assert reloaded.slurm["PriorityWeightTRES"] == "CPU=1000,Mem=500"


@pytest.mark.parametrize(
    ("lines", "line_count"),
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
def test_identical_nodes_share_a_line_and_round_trip(tmp_path, lines, line_count):
    config = load_site(tmp_path, lines + "\nPartitionName=p Nodes=ALL\n")
    text = render_slurm_conf(config)
    assert text.count("NodeName=") == line_count
    assert load_site(tmp_path, text).nodes == config.nodes


def test_client_conf_states_priority_type():
    """Otherwise, sprio 22.05 assumes priority/basic."""
    assert "\nPriorityType=priority/multifactor\n" in render_slurm_conf(load(None, machine=HOST))


def test_client_conf_has_task_affinity_if_flurmd_binds_tasks(tmp_path):
    default = load(None, machine=HOST)
    assert "\nTaskPlugin=task/affinity\n" in render_slurm_conf(default)
    assert show.config_fields(default, "22.05")["task_plugin"] == "task/affinity"
    assert "TaskPlugin" not in render_slurm_conf(load_site(tmp_path))
    unbound = load(None, overrides={"slurm.TaskPlugin": "task/none"}, machine=HOST)
    assert "\nTaskPlugin=task/none\n" in render_slurm_conf(unbound)


def test_client_conf_omits_server_paths(tmp_path):
    assert "StateSaveLocation" not in render_slurm_conf(load_site(tmp_path))


def test_show_config_values_match_slurm(tmp_path):
    old = show.config_fields(load_site(tmp_path), "22.05", next_job_id=7)
    new = show.config_fields(load_site(tmp_path), "24.11")
    assert (old["select_type_param"], old["def_mem_per_cpu"], old["next_job_id"]) == (20, 50 | 1 << 63, 7)
    assert (old["control_machine"], old["control_addr"]) == (["ctl1", "ctl2"], ["10.0.0.1", "10.0.0.2"])
    assert (old["mpi_default"], new["mpi_default"], old["epilog"], new["epilog"]) == ("none", None, None, [])
    assert (old["priority_flags"], old["conf_flags"], old["cpu_freq_govs"]) == (32, 64, 2256535552)
    assert (old["tree_width"], new["tree_width"]) == (50, 16)
    assert (old["suspend_time"], old["priority_decay_hl"], old["prolog_epilog_timeout"]) == (0xFFFFFFFF, 604800, 65534)


def test_munge_key_is_generated_once_with_mode_0600(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.config.munge_key.SYSTEM_KEY", str(tmp_path / "absent"))
    config = load(None, overrides={"state_dir": str(tmp_path / "state")}, machine=HOST)
    key = load_or_create_munge_key(config)
    assert (len(key), load_or_create_munge_key(config)) == (128, key)
    assert (tmp_path / "state/munge.key").stat().st_mode & 0o777 == 0o600


def load_munge_key(path: Path, length: int, mode: int) -> bytes:
    """Write a key file with the given length and mode, and load it."""
    path.write_bytes(bytes(length))
    path.chmod(mode)
    return load_or_create_munge_key(load(None, overrides={"munge_key": str(path)}, machine=HOST))


def test_munge_key_length_limits_match_munged(tmp_path):
    assert [len(load_munge_key(tmp_path / "key", length, 0o600)) for length in (32, 1025, 3 << 20)] == [
        32,
        1025,
        3 << 20,
    ]
    with pytest.raises(ConfigError, match="expected a key of 32 bytes or more, found 31"):
        load_munge_key(tmp_path / "key", 31, 0o600)
    with pytest.raises(ConfigError, match="expected a key of at most 16 MiB"):
        load_munge_key(tmp_path / "key", (16 << 20) + 1, 0o600)


# These two tests use the modes that munged 0.5.15 rejects and accepts.
@pytest.mark.parametrize("mode", [0o640, 0o620, 0o604, 0o602])
def test_munge_key_accessible_to_others_is_rejected_with_remedy(tmp_path, mode):
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*only its owner may have access.*chmod 0600"):
        load_munge_key(tmp_path / "key", 128, mode)


@pytest.mark.parametrize("mode", [0o400, 0o700, 0o611])
def test_owner_only_munge_key_is_accepted(tmp_path, mode):
    assert load_munge_key(tmp_path / "key", 128, mode) == bytes(128)


@pytest.mark.parametrize(("release", "bits"), [("25.05", 0x800F), ("25.11", 0x1FF)])
def test_health_check_states_use_bit_values_of_client_release(release, bits):
    config = Config(slurm={"HealthCheckNodeState": "CYCLE,ANY"}, health_check_node_state=frozenset({"cycle", "any"}))
    assert show.config_fields(config, release)["health_check_node_state"] == bits
