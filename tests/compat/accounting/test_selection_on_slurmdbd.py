"""slurmdbd ignores FLURM's selection of jobs, and commands get the same results from all of its records."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
QUERIES = """
from flurm.cli.jobs.history import fetch_entries, select_last
from flurm.cli.jobs.stats import fetch_stats
from flurm.client.accounting.connection import open_accounting, parse_uid
from flurm.client.accounting.usage_hours import TimeRange, fetch_usage
from flurm.client.connection import client_from_config
from tests.support.accounting.sample_history import at_hour

with open_accounting("sacct", client_from_config()) as session:
    uid, start_s, now_s = parse_uid("alice"), at_hour(0), at_hour(80)
    for failed in (False, True):
        entries = fetch_entries(session, uid, start_s, select_last(2, only_failed=failed), now_s)[-2:]
        print([(entry.job_id, entry.states, entry.end_s) for entry in entries])
    print(fetch_stats(session, uid, 7, now_s))
    print(fetch_usage(session, TimeRange(start_s, now_s), "account").total.cpu_hours)
"""


def query(deployment):
    with AccountingSandbox(deployment) as sandbox:
        sandbox.check_output("sacctmgr -i add account physics; sacctmgr -i add user alice,bob account=physics")
        sandbox.check_output("python -m tests.support.accounting.sample_history 22.05")
        return sandbox.check_output(f"python - <<'END'{QUERIES}END")


def test_history_stats_and_usage_are_the_same_from_slurmdbd():
    results = query(Deployment("slurmdbd", "mariadb"))
    assert results == query(Deployment("flurmdbd")) and "(2, {'FAILED': 1}" in results
