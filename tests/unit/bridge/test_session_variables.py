"""The variables of a login session reach a job only on the machine of that session, or by name."""

import pytest

from flurm.bridge.nodes.session_variables import without_foreign_session
from flurm.core.records.jobs import Job, JobSpec, Script
from protocol.job_variables import ExplicitNames

KEPT = ["PATH=/bin", "DISPLAY_NAME=x", "BROWSER=firefox", "XDG_CACHE_HOME=/data", "SLURM_UMASK=0022"]
SESSION = ["XDG_RUNTIME_DIR=/run/user/1", "DISPLAY=:99", "GIT_ASKPASS=/home/a/.vscode-server/askpass.sh"]


@pytest.mark.parametrize(
    ("host", "spank", "line", "expected"),
    [
        ("gpu1.lab", "", "", SESSION),
        ("gpu2", "", "", []),
        ("gpu2", "_FLURM_ENV=[", "", []),
        ("gpu2", ExplicitNames(required=frozenset({"DISPLAY"})).to_spank_entry(), "", ["DISPLAY=:99"]),
        ("gpu2", "", "sbatch --export=ALL,DISPLAY=:99 job.sh", ["DISPLAY=:99"]),
    ],
)
def test_session_variables(host, spank, line, expected):
    job = Job(1, JobSpec(submit_host="gpu1", spank_environment=(spank,)), Script(submit_line=line))
    assert without_foreign_session([*SESSION, *KEPT], job, host) == [*expected, *KEPT]
