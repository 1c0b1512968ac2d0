"""`sacct --completion` reads the log written by JobCompType=jobcomp/filetxt."""

import pytest

from flurm.accounting import jobcomp
from flurm.client.errors import CommandError
from flurm.client.sacct import command as sacct
from tests.support.client.fake_controllers import RecordingController

JOB_FIELDS = dict.fromkeys(("reservation_name", "tres_req", "qos", "wc_key", "cluster", "array_task_id"), "") | {
    "jobid": 7, "username": "root", "user_id": 0, "groupname": "root", "group_id": 0, "job_name": "a JobState=X b",
    "state": "FAILED", "partition": "debug", "limit": "10", "nodes": "n[1-2]", "total_nodes": 2, "total_cpus": 4,
    "work_dir": "/my work", "account": "physics", "array_job_id": 0, "derived_ec": "0:0", "exit_code": "3:0",
    "@submit": 1706572800, "@eligible": 1706572800, "@start": 1706572800, "@end": 1706572890,
}  # fmt: skip
ARRAY_TASK_FIELDS = JOB_FIELDS | {
    "jobid": 9,
    "array_job_id": 8,
    "array_task_id": 1,
    "state": "COMPLETED",
    "nodes": "n3",
    "user_id": 5,
}


@pytest.fixture
def run_sacct(tmp_path, capsys):
    def run(*args):
        assert sacct.run(["-nP", "-f", str(tmp_path / "log"), *args], RecordingController) == 0
        return capsys.readouterr().out.splitlines()

    (tmp_path / "log").write_text(
        jobcomp.format_filetxt_line(JOB_FIELDS) + jobcomp.format_filetxt_line(ARRAY_TASK_FIELDS)
    )
    return run


def test_job_name_resembling_a_field_is_parsed_correctly(run_sacct):
    columns = "jobname,state,user,workdir,elapsed,exitcode"
    assert run_sacct("-j7", "-o", columns) == ["a JobState=X b|FAILED|root|/my work|00:01:30|3:0"]


def test_work_dir_resembling_fields_is_parsed_correctly(run_sacct, tmp_path):
    (tmp_path / "log").write_text(
        jobcomp.format_filetxt_line(JOB_FIELDS | {"work_dir": "/x NodeList=[ EndTime=1x JobState=Y"})
    )
    assert run_sacct("-Nn2", "-S2024-01-01", "-o", "jobid,state") == ["7|FAILED"]


@pytest.mark.parametrize(
    ("args", "ids"),
    [("-c", "79"), ("-sF", "7"), ("-u5", "9"), ("-j8", "9"), ("-j8_2", ""), ("-Nn2", "7"), ("-S2025-01-01", "")],
)
def test_filters_select_jobs(run_sacct, args, ids):
    assert run_sacct(args, "-ojobid") == [*ids]


def test_unsupported_queries_are_rejected(run_sacct):
    with pytest.raises(CommandError, match="--reason cannot be used with --completion"):
        run_sacct("--reason=Priority")
    with pytest.raises(CommandError, match="filetxt"):
        sacct.run(["-c"], RecordingController)
