"""The scripts and environments of jobs that the history hears of otherwise than by their submission."""

from flurm.accounting.chronicle import reports_of
from flurm.accounting.reports import Own
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.core.watching import watched
from protocol.constants import DbdMessageType as Dbd
from tests.bridge.importing import ENVIRONMENT, NOW_S, SCRIPT, configured, taken, waiting

BOTH = [SCRIPT, b"\n".join([*ENVIRONMENT, b""])]
FOUND = taken([waiting(70000), waiting(70001)])


def storing(keeper: str) -> Cluster:
    return FOUND.cluster.with_(
        accounting=FOUND.cluster.accounting.with_(keeper=keeper, stored=("job_script", "job_env"))
    )


def texts_after_the_starts(cluster: Cluster, command: c.AnyCommand) -> list[bytes]:
    """slurmdbd takes a text only where a job's record has named it before."""
    told = list(reports_of(watched(cluster, command), FOUND.blobs.__getitem__))
    last = max(place for place, (kind, _) in enumerate(told) if kind == Dbd.DBD_JOB_START)
    return [each.content for kind, each in told[last:] if kind == Own.TEXT]


def test_an_imported_job_tells_them_with_its_record():
    hold = c.UpdateJob(0, Target(70000), priority=0, now_s=NOW_S + 5)
    assert texts_after_the_starts(storing("daemon"), hold) == BOTH


def test_a_cluster_that_begins_to_keep_accounts_tells_each_of_them_once():
    command = configured(FOUND.cluster).with_(accounting=storing("controllers").accounting)
    assert texts_after_the_starts(storing("nobody"), command) == BOTH
