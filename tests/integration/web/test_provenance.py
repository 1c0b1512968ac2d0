"""The job's page says where a job came from."""

import subprocess
import sys

from tests.support.code_snapshots import git, needs_git, write_tree
from tests.support.faults.daemons import Daemons
from tests.support.web.user_actions import CURRENT_USER, await_page_text, log_in_as
from tests.thorough import thorough_only


@thorough_only
@needs_git
def test_only_the_owner_sees_the_command_and_the_commit(tmp_path):
    git(write_tree(tmp_path, {"a": ""}), "init", "-b", "<b>topic")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "first")
    commit = git(write_tree(tmp_path, {"a": "changed"}), "rev-parse", "HEAD").strip()
    with Daemons() as cluster:
        command = [sys.executable, "-m", "flurm.cli.main", "submit", "--config", cluster.config, "--hold", "true"]
        subprocess.run(command, cwd=tmp_path, check=True)
        page = await_page_text(cluster, owner := log_in_as(cluster, CURRENT_USER.pw_name), "/jobs/1", "--hold true")
        assert commit in page and "with uncommitted changes" in page
        assert "&lt;b&gt;topic" in owner.get("/jobs/1").html
        assert commit not in log_in_as(cluster, "nobody").get("/jobs/1").html
