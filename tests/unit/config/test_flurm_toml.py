"""Tests of flurm.toml: documented defaults, accepted values and error messages."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flurm.config import Config, ConfigError, ControllerAddress, diff_configs, load
from flurm.config import settings as tables
from flurm.config.toml_lines import locate_keys
from tests.support.config.config_files import HOST, USER, load_error, load_toml, write_toml


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("cluster_name", "cluster"),
        ("controller_name", "box"),
        ("slurmctld_host", "localhost"),
        ("slurmctld_port", 6817),
        ("slurmd_port", 6818),
        ("controllers", ()),
        ("state_dir", "/var/lib/flurm"),
        ("log_dir", "/var/log/flurm"),
        ("spool_dir", "/var/spool/flurm"),
        ("checkpoint_dir", "/var/lib/flurm/checkpoint"),
        ("checkpoint_interval", 60000),
        ("scheduler_plugin", "flurm_sched_backfill"),
        ("schedule_interval", 1000),
        ("max_job_count", 100000),
        ("default_time_limit", None),
        ("max_time_limit", 43200),
        ("auth_type", "munge"),
        ("log_level", "info"),
        ("raft_election_timeout", (150, 300)),
        ("raft_heartbeat_interval", 50),
        ("raft_snapshot_interval", 10000),
        ("raft_clock_drift_bound", None),
        ("raft_port", 6816),
        ("join_port", 0),
        ("http_port", 9090),
        ("heartbeat_interval", 30000),
        ("heartbeat_timeout", 90000),
        ("node_down_threshold", 3),
        ("kill_wait", 30),
        ("min_job_age", 300),
        ("max_array_size", 1001),
        ("first_job_id", 1),
    ],
)
def test_documented_default_applies_without_configuration(key, value):
    assert getattr(load(None, machine=HOST), key) == value


@pytest.mark.parametrize(("toml", "beats", "timeout"), [
    ("", 3, 90_000),
    ("heartbeat_interval = 1000", 3, 3000),
    ("heartbeat_interval = 1000\nnode_down_threshold = 5", 5, 5000),
    ("heartbeat_timeout = 300000", 10, 300_000),
    ("heartbeat_timeout = 40000", 3, 40_000),
])  # fmt: skip
def test_node_down_threshold_and_heartbeat_timeout_are_derived_from_each_other(tmp_path, toml, beats, timeout):
    (tmp_path / "flurm.toml").write_text(f"[flurm]\n{toml}\n")
    config = load(tmp_path / "flurm.toml", machine=HOST)
    assert (config.max_missed_heartbeats, config.heartbeat_timeout) == (beats, timeout)


def test_every_key_maps_to_record_attribute():
    from flurm.config import NodeConfig, PartitionConfig, SlurmdConfig

    rows = {
        Config: tables.CLUSTER,
        NodeConfig: tables.NODE,
        PartitionConfig: tables.PARTITION,
        SlurmdConfig: tables.SLURMD,
    }
    unmapped = {
        key.target for record, keys in rows.items() for key in keys if key.target not in record.__struct_fields__
    }
    assert unmapped == {"sockets_per_board"}


def test_default_cluster_is_this_host_with_one_partition():
    config = load(None, machine=HOST)
    (node,), (partition,) = config.nodes, config.partitions
    assert (node.name, node.cpus, node.sockets, node.cores_per_socket, node.threads_per_core) == ("box", 8, 1, 4, 2)
    assert (node.real_memory_mib, config.def_mem_per_cpu, config.embedded_node_name) == (16000, 2000, "box")
    assert (partition.name, partition.nodes, partition.default) == ("debug", ("box",), True)
    assert (partition.default_time, partition.max_time) == (None, 43200)


def test_non_root_user_keeps_all_files_under_own_state_directory():
    config = load(None, machine=USER)
    home = "/home/ann/.local/state/flurm"
    assert (config.state_dir, config.log_dir, config.spool_dir) == (home, f"{home}/log", f"{home}/spool")
    assert config.slurm_user == "ann"


def test_directories_follow_configured_state_dir(tmp_path):
    config = load_toml(tmp_path, '[flurm]\nstate_dir = "here"\n')
    assert (config.state_dir, config.checkpoint_dir) == (f"{tmp_path}/here", f"{tmp_path}/here/checkpoint")


def test_slurmd_section_overrides_detected_hardware(tmp_path):
    config = load_toml(
        tmp_path,
        '[flurm.slurmd]\nnode_name = "node001"\ncpus = 64\nmemory = 256000\nfeatures = ["gpu", "nvme"]\n'
        'gres = { gpu = { type = "a100", count = 4 } }\n',
    )
    (node,) = config.nodes
    assert (node.name, node.cpus, node.real_memory_mib) == ("node001", 64, 256000)
    assert (node.features, node.gres) == (("gpu", "nvme"), "gpu:a100:4")


def test_partitions_take_the_documented_keys(tmp_path):
    config = load_toml(
        tmp_path,
        '[[flurm.partitions]]\nname = "batch"\nnodes = ["node[001-100]"]\nmax_time = 1440\ndefault = true\n'
        'state = "up"\npriority_tier = 1\nmax_nodes_per_job = 50\npreempt_mode = "requeue"\n'
        '[[flurm.partitions]]\nname = "gpu"\nnodes = ["gpu[01-10]"]\nfeatures_required = ["gpu"]\n'
        "max_jobs_per_user = 2\n",
    )
    batch, gpu = config.partitions
    assert (len(batch.nodes), batch.nodes[0], batch.max_time, batch.max_nodes) == (100, "node001", 1440, 50)
    assert (batch.state, batch.preempt_mode, batch.default) == ("UP", "REQUEUE", True)
    assert (gpu.features_required, gpu.max_jobs_per_user, gpu.default, gpu.max_time) == (("gpu",), 2, False, 43200)
    assert config.embedded_node is False


def test_host_is_added_to_partitions_in_slurmd_section(tmp_path):
    partitions = "".join(f'[[flurm.partitions]]\nname = "{name}"\nnodes = "n1"\n' for name in ("a", "b"))
    config = load_toml(tmp_path, partitions + '[flurm.slurmd]\npartitions = "b"\n')
    assert [partition.nodes for partition in config.partitions] == [("n1",), ("n1", "box")]


def test_declared_nodes_expand_addresses_and_disable_embedded_node(tmp_path):
    config = load_toml(
        tmp_path, '[[flurm.nodes]]\nname = "n[1-3]"\naddress = "10.0.0.[1-3]"\ncpus = 4\nmemory = "8G"\nport = 7000\n'
    )
    assert [(n.name, n.address, n.port, n.real_memory_mib) for n in config.nodes] == [
        ("n1", "10.0.0.1", 7000, 8192),
        ("n2", "10.0.0.2", 7000, 8192),
        ("n3", "10.0.0.3", 7000, 8192),
    ]
    assert config.embedded_node_name is None


def test_controllers_may_be_written_in_three_ways(tmp_path):
    config = load_toml(
        tmp_path, '[flurm]\ncontrollers = [["10.0.0.1", 6817], "10.0.0.2:7000", { host = "c", name = "c3" }]\n'
    )
    assert config.controllers == (
        ControllerAddress("10.0.0.1", 6817),
        ControllerAddress("10.0.0.2", 7000),
        ControllerAddress("c", 6817, "c3"),
    )


def test_overrides_take_precedence_and_are_validated(tmp_path):
    path = write_toml(tmp_path, "[flurm]\nslurmctld_port = 7000\n")
    assert load(path, overrides={"slurmctld_port": 7001, "slurmd.cpus": 3}, machine=HOST).slurmctld_port == 7001
    with pytest.raises(ConfigError) as error:
        load(path, overrides={"slurmctld_prt": 1}, machine=HOST)
    assert str(error.value) == "overrides: slurmctld_prt = 1: unknown key; did you mean slurmctld_port?"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[flurm]\n\nslurmctld_prt = 1\n", "3: slurmctld_prt = 1: unknown key; did you mean slurmctld_port?"),
        ("[flurm]\nhttp_port = 70000\n", "2: http_port = 70000: expected a whole number from 0 to 65535"),
        ('[flurm]\nslurmd_port = "x"\n', "2: slurmd_port = 'x': expected a port from 1 to 65535"),
        ("cluster_name = 'a'\n", "1: cluster_name = 'a': unknown key; did you mean cluster_name under [flurm]?"),
        ("[flurm]\nkill_wait = true\n", "2: kill_wait = True: expected a whole number from 0 to 65535"),
        (
            "[flurm]\nraft_election_timeout = [300, 150]\n",
            "2: raft_election_timeout = [300, 150]: expected [lowest, highest] in milliseconds, lowest first",
        ),
        (
            "[flurm]\nraft_clock_drift_bound = 1\n",
            "2: raft_clock_drift_bound = 1: expected a number from 0 to less than 1, such as 0.01",
        ),
        (
            "[flurm]\nraft_heartbeat_interval = 200\n",
            "2: raft_heartbeat_interval = 200: expected less than raft_election_timeout (150 ms)",
        ),
        (
            "[flurm]\nmax_message_size = 200000\nmax_request_memory = 100000\n",
            "3: max_request_memory = 100000: expected at least max_message_size (200000 bytes); "
            "raise this value or lower max_message_size",
        ),
        ("[flurm]\nfirst_job_id = 9\nmax_job_id = 8\n", "3: max_job_id = 8: expected at least first_job_id (9)"),
        (
            "[flurm]\nraft_port = 6817\n",
            "2: raft_port = 6817: this port is also used for slurmctld_port; choose a different port",
        ),
        (
            "[flurm]\nslurmctld_port_count = 4\nraft_port = 6820\n",
            "3: raft_port = 6820: this port is also used for slurmctld_port; choose a different port",
        ),
        (
            "[flurm]\nslurmctld_port_count = 4\n",
            "1: slurmctld_port = 6817: the port range 6817-6820 includes slurmd_port (6818); "
            "set a different slurmd_port in flurm.toml",
        ),
        (
            "[flurm]\nslurmctld_port = 65530\nslurmctld_port_count = 7\n",
            "3: slurmctld_port_count = 7: expected at most 6 ports, "
            "because the range that starts at slurmctld_port cannot go past 65535",
        ),
        (
            '[flurm]\n[[flurm.partitions]]\nname = "a"\n[[flurm.partitions]]\nname = "b"\nmax_tme = 1\n',
            "6: partitions[1].max_tme = 1: unknown key; did you mean max_time?",
        ),
        (
            '[[flurm.partitions]]\nname = "a"\nmax_time = "unlimited"\n',
            "3: partitions[0].max_time = 'unlimited': expected at most max_time_limit (43200 minutes)",
        ),
        (
            '[[flurm.partitions]]\nname = "gpu"\n[flurm.slurmd]\npartitions = "gpus"\n',
            "4: slurmd.partitions = 'gpus': unknown partition; did you mean gpu?",
        ),
        (
            '[[flurm.nodes]]\nname = "a"\n[[flurm.nodes]]\nname = "a"\n',
            "4: nodes[1].name = 'a': this name is defined more than once",
        ),
        ("[[flurm.nodes]]\ncpus = 1\n", "1: nodes[0].name: expected a name"),
        ("[flurm]\nx = = 1\n", "2: not TOML: Invalid value"),
        (
            "[flurm.slurm]\nPrologFlag = 'Alloc'\n",
            "2: slurm.PrologFlag = 'Alloc': unknown key; did you mean PrologFlags?",
        ),
        (
            "[flurm.slurm]\nKillWait = 3\n",
            "2: slurm.KillWait = 3: not allowed in [flurm.slurm]; set kill_wait under [flurm] instead",
        ),
        ('[flurm]\nslurm_conf = "no"\n', "2: slurm_conf = 'no': file not found; expected the path of a slurm.conf"),
    ],
)
def test_invalid_value_error_has_location_and_remedy(tmp_path, text, message):
    assert load_error(tmp_path, text) == message


def test_missing_file_error_names_file(tmp_path):
    with pytest.raises(ConfigError, match=r"nope.toml: cannot read the file: No such file or directory"):
        load(tmp_path / "nope.toml", machine=HOST)


def test_line_numbers_account_for_multiline_strings_and_arrays():
    text = '[a]\nx = [\n  "]",\n  1,\n]\ny = """\nz = 1\n"""\nz = 2\n[[a.b]]\n[[a.b]]\nq.r = 3\n'
    lines = locate_keys(text)
    assert (lines[("a", "y")], lines[("a", "z")], lines[("a", "b", 1, "q", "r")]) == (6, 9, 12)


@given(st.lists(st.from_regex(r"[a-z]{1,8}", fullmatch=True), unique=True, min_size=1, max_size=20))
def test_every_key_of_a_flat_table_is_found_on_its_own_line(names):
    text = "[t]\n" + "".join(f"{name} = 1 # = [\n" for name in names)
    assert [locate_keys(text)[("t", name)] for name in names] == list(range(2, len(names) + 2))


def test_reconfigure_distinguishes_live_changes_from_restarts():
    old = load(None, machine=HOST)
    new = load(None, machine=HOST, overrides={"kill_wait": 5, "slurmctld_port": 7000, "partitions": [{"name": "p"}]})
    changes = {change.key: change.needs_restart for change in diff_configs(old, new)}
    assert changes == {"slurmctld_port": True, "kill_wait": False, "partitions.debug": False, "partitions.p": False}
    assert diff_configs(old, old) == []


def test_slurmd_partitions_is_ignored_with_warning_for_declared_node(tmp_path):
    path = tmp_path / "flurm.toml"
    partition = '[[flurm.partitions]]\nname = "a"\nnodes = "n1"\n'
    path.write_text(f'[[flurm.nodes]]\nname = "box"\n{partition}[flurm.slurmd]\npartitions = "a"\n')
    (warning,) = load(path, machine=HOST).warnings
    assert warning.startswith(f"{path}:7: slurmd.partitions = 'a': ignored because node box is defined")


def test_a_file_that_begins_with_a_byte_order_mark_is_read(tmp_path):
    (tmp_path / "slurm.conf").write_bytes(b"\xef\xbb\xbfClusterName=marked\nNodeName=a\n")
    (tmp_path / "flurm.toml").write_bytes(b'\xef\xbb\xbf[flurm]\nslurm_conf = "slurm.conf"\n')
    assert load(tmp_path / "flurm.toml", machine=HOST).cluster_name == "marked"


def test_the_defaults_need_no_working_directory(tmp_path, monkeypatch):
    """squeue must work in a directory that was deleted."""
    (deleted := tmp_path / "gone").mkdir()
    monkeypatch.chdir(deleted)
    deleted.rmdir()
    assert Path(load(None).state_dir).is_absolute()


@pytest.mark.parametrize(("host", "address"), [("::1", "::1"), ("::", "127.0.0.1"), ("localhost", "127.0.0.1")])
def test_node_of_ipv6_only_controller_uses_ipv6(tmp_path, host, address):
    assert load_toml(tmp_path, f'[flurm]\nslurmctld_host = "{host}"\n').node("box").address == address
