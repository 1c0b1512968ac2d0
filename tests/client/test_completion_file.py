"""`sacct --completion` reads what JobCompType=jobcomp/filetxt writes."""

import pytest

from flurm.accounting import completion
from flurm.client.errors import CommandError
from flurm.client.sacct import command as sacct
from tests.client.test_sbatch import Submissions

FACTS = dict.fromkeys(("reservation_name", "tres_req", "qos", "wc_key", "cluster", "array_task_id"), "") | {
    "jobid": 7, "username": "root", "user_id": 0, "groupname": "root", "group_id": 0, "job_name": "a JobState=X b",
    "state": "FAILED", "partition": "debug", "limit": "10", "nodes": "n[1-2]", "total_nodes": 2, "total_cpus": 4,
    "work_dir": "/my work", "account": "physics", "array_job_id": 0, "derived_ec": "0:0", "exit_code": "3:0",
    "@submit": 1706572800, "@eligible": 1706572800, "@start": 1706572800, "@end": 1706572890,
}  # fmt: skip
TASK = FACTS | {"jobid": 9, "array_job_id": 8, "array_task_id": 1, "state": "COMPLETED", "nodes": "n3", "user_id": 5}


@pytest.fixture
def listed(tmp_path, capsys):
    def run(*words):
        assert sacct.run(["-nP", "-f", str(tmp_path / "log"), *words], Submissions) == 0
        return capsys.readouterr().out.splitlines()

    (tmp_path / "log").write_text(completion.line(FACTS) + completion.line(TASK))
    return run


def test_a_line_gives_its_columns_whatever_the_job_is_called(listed):
    columns = "jobname,state,user,workdir,elapsed,exitcode"
    assert listed("-j7", "-o", columns) == ["a JobState=X b|FAILED|root|/my work|00:01:30|3:0"]


def test_a_directory_that_looks_like_keys_spoils_no_listing(listed, tmp_path):
    (tmp_path / "log").write_text(completion.line(FACTS | {"work_dir": "/x NodeList=[ EndTime=1x JobState=Y"}))
    assert listed("-Nn2", "-S2024-01-01", "-o", "jobid,state") == ["7|FAILED"]


@pytest.mark.parametrize(
    ("words", "ids"),
    [("-c", "79"), ("-sF", "7"), ("-u5", "9"), ("-j8", "9"), ("-j8_2", ""), ("-Nn2", "7"), ("-S2025-01-01", "")],
)
def test_filters_count(listed, words, ids):
    assert listed(words, "-ojobid") == [*ids]


def test_what_the_file_cannot_answer_is_refused(listed):
    with pytest.raises(CommandError, match="--reason cannot be used with --completion"):
        listed("--reason=Priority")
    with pytest.raises(CommandError, match="filetxt"):
        sacct.run(["-c"], Submissions)
