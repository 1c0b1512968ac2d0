"""Slips in a flurm.toml: none is taken without a word, and the word leads to what was meant."""

import pytest

from tests.config.test_check_config import told
from tests.config.test_load import loaded, refusal

NODE, PARTITION = '[[flurm.nodes]]\nname = "n"\n', '[[flurm.partitions]]\nname = "p"\n'


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('preempt_type = "preempt/qso"', "preempt/qos"),
        ('select_type_parameters = "CR_Core_Mem"', "2: select_type_parameters"),
        (PARTITION + 'tres_billing_weights = "cpu:1"', "4: partitions[0].tres_billing_weights"),
    ],
)
def test_a_value_that_cannot_be_honoured_is_refused(tmp_path, text, said):
    assert said in refusal(tmp_path, f"[flurm]\n{text}\n")


@pytest.mark.parametrize(
    ("text", "said"),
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
def test_a_value_that_does_not_do_what_it_seems_to_is_warned_of(tmp_path, text, said):
    (warning,) = loaded(tmp_path, f"[flurm]\n{text}\n").warnings
    assert said in warning


def test_so_it_is_in_a_slurm_conf(tmp_path):
    assert (
        "nodes n[1-2]: the invalid CPU binding 'cors'"
        in told(tmp_path, "slurm.conf", "NodeName=n[1-2] CpuBind=cors")["warnings"][0]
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
def test_what_is_right_is_taken_without_a_word(tmp_path, text):
    assert not loaded(tmp_path, f"[flurm]\n{text}\n").warnings


def test_a_default_time_beyond_the_limit_does_not_keep_jobs_waiting_for_ever(tmp_path):
    config = loaded(tmp_path, PARTITION + "max_time = 120\ndefault_time = 240\n")
    assert (config.partitions[0].default_time, len(config.warnings)) == (None, 1)


@pytest.mark.parametrize(
    ("text", "end"),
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
def test_a_refusal_names_the_line_and_what_was_meant(tmp_path, text, end):
    assert refusal(tmp_path, f"[flurm]\n{text}\n").endswith(end)


def test_archives_lie_relative_to_the_file_as_all_else_does(tmp_path):
    assert loaded(tmp_path, '[flurm]\naccounting_archive_dir = "old"').accounting_archive_dir == str(tmp_path / "old")
