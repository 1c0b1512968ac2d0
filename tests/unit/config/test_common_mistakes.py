"""Tests that each common mistake in flurm.toml gives an error or warning that points to the fix."""

import pytest

from tests.support.config.config_files import load_error, load_toml, run_check

NODE, PARTITION = '[[flurm.nodes]]\nname = "n"\n', '[[flurm.partitions]]\nname = "p"\n'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('preempt_type = "preempt/qso"', "preempt/qos"),
        ('select_type_parameters = "CR_Core_Mem"', "2: select_type_parameters"),
        (PARTITION + 'tres_billing_weights = "cpu:1"', "4: partitions[0].tres_billing_weights"),
    ],
)
def test_invalid_value_is_rejected(tmp_path, text, message):
    assert message in load_error(tmp_path, f"[flurm]\n{text}\n")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (NODE + 'gres = "gpu:2:a100"', "node n: gres"),
        (NODE + 'gres = "gpu=2"', "node n: gres"),
        (NODE + 'gres = "2"', "node n: gres"),
        (NODE + 'cpu_bind = "cors"', "node n: the invalid CPU binding 'cors'"),
        (NODE + 'address = "10.0.0.1:7001"', "node n: the address"),
        ('[[flurm.nodes]]\nname = "n[1-3]"\naddress = "10.0.0.1"', "n[1-3]: these nodes share address 10.0.0.1"),
        (PARTITION + 'cpu_bind = "cors"', "partition p: the invalid CPU binding 'cors'"),
        (PARTITION + 'alternate = "mian"', "mian"),
        (PARTITION + "min_nodes = 3\nmax_nodes = 2", "MinNodes (3) exceeds"),
        ('max_time_limit = "0:00"', '"unlimited"'),
        (PARTITION + "max_time = 0", "partition p: no job can start because the maximum time"),
        ('preempt_mode = "requeue"', "preemption is disabled"),
    ],
)
def test_misleading_value_gives_warning(tmp_path, text, message):
    (warning,) = load_toml(tmp_path, f"[flurm]\n{text}\n").warnings
    assert message in warning


def test_misleading_slurm_conf_value_gives_warning(tmp_path):
    assert (
        "nodes n[1-2]: the invalid CPU binding 'cors'"
        in run_check(tmp_path, "slurm.conf", "NodeName=n[1-2] CpuBind=cors")["warnings"][0]
    )


@pytest.mark.parametrize(
    "text",
    [
        'preempt_type = "qos"\npreempt_mode = "requeue"\nselect_type_parameters = ""',
        "default_time_limit = 0",
        'preempt_mode = "gang"\nselect_type_parameters = "cr_cpu,CR_LLN"',
        NODE + 'gres = "gpu:1g.5gb:2(S:0,1),gpu:3090:1,gpu:t4,nic,bw:lustre:no_consume:4G"\naddress = "::1"',
        '[[flurm.nodes]]\nname = "n[1-3]"\naddress = "10.0.0.1"\nstate = "FUTURE"',
    ],
)
def test_valid_value_gives_no_warning(tmp_path, text):
    assert not load_toml(tmp_path, f"[flurm]\n{text}\n").warnings


def test_default_time_above_max_time_is_dropped_with_warning(tmp_path):
    config = load_toml(tmp_path, PARTITION + "max_time = 120\ndefault_time = 240\n")
    assert (config.partitions[0].default_time, len(config.warnings)) == (None, 1)


@pytest.mark.parametrize(
    ("text", "suffix"),
    [
        (PARTITION + "max_array_size = 5", "did you mean max_array_size under [flurm]?"),
        ("max_jobs_per_user = 5", "did you mean max_jobs_per_user under [[flurm.partitions]]?"),
        ("cpus = 5", "did you mean cpus under [[flurm.nodes]] or [flurm.slurmd]?"),
        ('prolog = "/bin/true"', "did you mean Prolog under [flurm.slurm]?"),
        ('private_data = "jobs"', "did you mean PrivateData under [flurm.slurm]?"),
        ("SlurmdTimeout = 5", "did you mean heartbeat_timeout?"),
        (NODE + "NodeAddr = 5", "did you mean address?"),
        (NODE + "gpus = 2", "did you mean gres?"),
        ("\n[[flurm.node]]", "3: node: unknown key; did you mean nodes?"),
        ("\n[[nodes]]", "3: nodes: unknown key; did you mean [[flurm.nodes]]?"),
        (
            "max_time_limit = 02:00:00",
            "max_time_limit = '02:00:00': put this value in quotes; without them, TOML reads it as a time of day",
        ),
        ("max_time_limit = 48:00:00", 'did you mean max_time_limit = "48:00:00"?'),
        (NODE + "memory = 64G  # each", 'did you mean memory = "64G"?'),
        ("job_requeue = False", "did you mean job_requeue = false?"),
        ("kill_wait = 1\nkill_wait = 2", "3: not TOML: Cannot overwrite a value"),
    ],
)
def test_error_names_line_and_suggests_fix(tmp_path, text, suffix):
    assert load_error(tmp_path, f"[flurm]\n{text}\n").endswith(suffix)


def test_archive_dir_is_relative_to_config_file(tmp_path):
    assert load_toml(tmp_path, '[flurm]\naccounting_archive_dir = "old"').accounting_archive_dir == str(
        tmp_path / "old"
    )
