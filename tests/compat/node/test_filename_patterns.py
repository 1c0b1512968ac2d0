"""Compares expanded file name patterns with the files that slurmd 22.05 created for them."""

import msgspec
import pytest

from flurm.slurm.launch.filenames import expand_filename, stdout_pattern
from flurm.slurm.launch.spec import LaunchSpec

PLAIN_JOB = LaunchSpec(job_id=19, uid=1001, gid=1001, script=b"", user_name="alice", job_name="nm")
ARRAY_TASK = msgspec.structs.replace(PLAIN_JOB, job_id=46, array_job_id=20, array_task_id=7, job_name="wrap")


@pytest.mark.parametrize(
    ("pattern", "name"),
    [
        ("a_%j_%J_%x_%u_%N_%n_%s_%t_%A_%a_%%_%b", "a_19_19_nm_alice_host_0_batch_0_19_4294967294_%_4"),
        ("c_%5j_%10n_%3t_%4s_%6N_%4u_%20j", "c_00019_0000000000_000_batch_host_alice_0000000019"),
        (r"d_\%j_x", "d_%j_x"),
        (r"e_\\%j_x", r"e_\%j_x"),
        (r"bsl\ash_%j", "bslash_%j"),
        ("f_%q_%", "f_%q_%"),
        ("g_%%j_%0j", "g_%j_19"),
        ("h_%3q_%20q_%3.o_%03", "h_3q_0q_3.o_3"),
        ("i_%3%%_%1%j", "i_3%_119"),
        ("k_%h_%i_%c", "k_%h_%i_%c"),
        ("z_%15x_%3x", "z_nm_nm"),
        ("é_%j", "é_19"),
        ("plain", "plain"),
    ],
)
def test_pattern_expands_as_in_slurmd(pattern, name):
    assert expand_filename(pattern, PLAIN_JOB, "host") == name


def test_percent_r_expands_to_restart_count():
    assert expand_filename("%r.%3r", msgspec.structs.replace(PLAIN_JOB, restart_count=1), "host") == "1.001"


def test_percent_n_is_0_for_batch_script():
    assert expand_filename("%n", msgspec.structs.replace(PLAIN_JOB, node_id=1), "host") == "0"


def test_array_task_expands_job_id_array_id_and_index():
    assert expand_filename("b_%j_%J_%x_%A_%a_%4a_%04A", ARRAY_TASK, "host") == "b_46_46_wrap_20_7_0007_0020"


def test_percent_b_expands_to_array_index_modulo_ten():
    assert expand_filename("%b", msgspec.structs.replace(ARRAY_TASK, array_task_id=123), "host") == "3"


def test_default_name_includes_array_index():
    assert expand_filename(stdout_pattern(PLAIN_JOB), PLAIN_JOB, "host") == "slurm-19.out"
    assert expand_filename(stdout_pattern(ARRAY_TASK), ARRAY_TASK, "host") == "slurm-20_7.out"


def test_huge_field_width_is_capped():
    assert expand_filename(f"%{'9' * 5000}j", PLAIN_JOB, "host") == "0000000019"
