"""What sacctmgr asks of the keeper of accounts himself."""

import json
import re

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only


def forms(text):
    return {re.sub(r"\w{3} \w{3} .*|\d+ *", "", line) for line in text.splitlines() if "STATS" not in line}


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize(
    ("cast", "release"),
    [(Cast("flurmdbd"), "22.05"), (Cast("slurmdbd", "mariadb"), "22.05"), (Cast("slurmdbd", "mariadb"), "26.05")],
    ids=str,
)
def test_statistics_are_shown_as_by_slurms_and_cleared_and_the_daemon_is_ended(cast, release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(cast, release) as office:

        def own(words):
            return office.does(f"flurm sacctmgr {words}", host=True)

        office.does("sacctmgr -i rollup 2024-01-31 2024-02-02")
        assert forms(own("show stats ave_time")) == forms(office.does("sacctmgr show stats"))
        assert json.loads(own("--json show stats"))["statistics"]["RPCs"]
        assert "DBD_ADD_CLUSTERS" not in own("clear stats") + own("sh stats")
        assert office.tries("flurm sacctmgr -i shut", host=True).exit
        own("-i shutdown")
        office.until("! sacctmgr list tres")
