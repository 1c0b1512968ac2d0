"""Purged jobs that the history keeps for `flurm show` and `flurm retry`."""

import json

import pytest
from msgspec.structs import replace

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.events import retained_jobs as retention_events
from flurm.accounting.history import retained_jobs, schema
from flurm.bridge.configure import build_configure_command
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RetainedJobQuery
from flurm.bridge.jobs.retained_jobs import look_up
from flurm.config import Config, values
from flurm.controller.rpc.retained_jobs import answer_from_history
from flurm.core import commands as c
from flurm.core import versions
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.dbd_constants import PurgeFlag
from protocol.errno import Errno
from protocol.versions import NEWEST
from tests.support.accounting.harness import AccountingHarness
from tests.support.core.world import ALICE, BOB, ROOT, World

WEEK_S = 7 * 86400


class Site(AccountingHarness):
    local_cluster = "cluster"

    def __init__(self, directory, retention_s=WEEK_S):
        super().__init__(directory)
        self.configure(self.log[0].settings.with_(job_retention_s=retention_s))

    def configure(self, settings, **changes):
        self.do(self.log[0].with_(now_s=self.now_s, settings=settings, fingerprint=str(len(self.log)), **changes))

    def run_and_purge(self, status=1 << 8, **spec):
        job_id = self.start(**{"digest": "#!/bin/sh", "environment_digest": "KEY=secret"} | spec)
        self.end(job_id, status)
        self.do(c.PurgeJobs(now_s=self.now_s, ids=(job_id,)))
        assert job_id not in self.cluster.jobs
        return job_id

    def ask(self, job_id, uid=ALICE, wants_submission=False):
        context = Context(self.cluster, NEWEST, uid, uid, self.now_s, config=self.config)
        call = look_up(job_id, context, wants_submission=wants_submission)
        return answer_from_history(call, context, self) if isinstance(call, RetainedJobQuery) else call

    def show(self, job_id, uid=ALICE):
        kind, body = self.ask(job_id, uid)
        return decode_body(kind, body, NEWEST).jobs if kind is MessageType.RESPONSE_JOB_INFO else []

    def stored(self):
        with self.store.flushed_database().reading() as connection:
            return [row.content for row in connection.execute(schema.texts.select())]

    def expire(self, until_s):
        list(retained_jobs.expire(self.store.flushed_database(), "cluster", until_s))


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    site.close()


def test_job_is_shown_until_the_retention_ends(site):
    job_id = site.run_and_purge(name="train")
    site.now_s += WEEK_S - 1
    assert [(job.step_id.job_id, job.name, job.exit_code) for job in site.show(job_id)] == [(job_id, "train", 1 << 8)]
    site.now_s += 1
    assert site.show(job_id) == []


def test_job_keeps_its_nodes_after_they_are_deleted(site):
    job_id = site.run_and_purge(min_nodes=2)
    first = site.log[0]
    site.configure(site.cluster.settings, nodes=(first.nodes[0].with_(name="other"),), partitions=first.partitions[:1])
    assert site.cluster.node_order == ("other",)
    assert [(job.nodes, job.num_nodes) for job in site.show(job_id)] == [("n[1-2]", 2)]


def test_only_the_owner_and_root_get_the_submission(site):
    job_id = site.run_and_purge()
    for uid in (ALICE, ROOT):
        fields = json.loads(site.ask(job_id, uid, wants_submission=True)[1].data)["description"]
        assert (fields["script"], fields["environment"]) == ("#!/bin/sh", ["KEY=secret"])
    assert site.ask(job_id, BOB, wants_submission=True).code is Refusal.USER_ID_MISSING


def test_private_data_hides_the_job_from_other_users(site):
    job_id = site.run_and_purge()
    assert site.show(job_id, BOB)
    site.config = replace(site.config, private_data=frozenset({"jobs"}))
    assert (len(site.show(job_id, BOB)), len(site.show(job_id, ALICE))) == (0, 1)


def test_successful_job_can_be_submitted_again(site):
    assert "KEY=secret" in site.ask(site.run_and_purge(status=0), wants_submission=True)[1].data


def test_nothing_is_stored_without_retention(site):
    site.configure(site.cluster.settings.with_(job_retention_s=0))
    assert (site.show(site.run_and_purge()), site.stored()) == ([], [])


def test_expiry_spares_the_texts_that_a_later_job_shares(site):
    old, old_s = site.run_and_purge(), site.now_s
    site.now_s += 10
    new = site.run_and_purge()
    site.expire(old_s)
    assert (site.show(old), "secret" in site.ask(new, wants_submission=True)[1].data) == ([], True)
    site.expire(site.now_s)
    assert site.stored() == []


def test_user_beyond_the_limit_loses_only_their_own_oldest_jobs(site, monkeypatch):
    monkeypatch.setattr(retained_jobs, "MAX_BYTES_PER_USER", 25_000)
    ids = [site.run_and_purge(user=BOB)]
    for _ in range(4):
        site.now_s += 1
        ids.append(site.run_and_purge(submit_line="x" * 10_000))
    site.expire(0)
    assert [len(site.show(job_id)) for job_id in ids] == [1, 0, 0, 1, 1]


def test_one_purge_queues_a_limited_amount_of_text(site, monkeypatch):
    monkeypatch.setattr(retention_events, "MAX_TEXT_BYTES_PER_PURGE", 1)
    assert site.ask(site.run_and_purge(), wants_submission=True).code is Refusal.JOB_SCRIPT_MISSING


def test_archives_leave_out_retained_jobs(site, tmp_path):
    site.run_and_purge()
    while site.store.purge({"job": 1 | PurgeFlag.HOURS | PurgeFlag.ARCHIVE}, str(tmp_path / "archive"), 100_000):
        pass
    assert {file.name.partition("-")[0] for file in (tmp_path / "archive").iterdir()} == {"flurm_jobs"}


def test_outage_of_the_history_does_not_look_like_a_missing_job(site, monkeypatch):
    def fail():
        raise AccountingUnavailableError("disk failure")

    job_id = site.run_and_purge()
    monkeypatch.setattr(site.store, "database_despite_gap", fail)
    reply = site.ask(job_id)[1]
    assert (reply.return_code, "disk failure" in reply.err_msg) == (Errno.ESLURM_DB_CONNECTION, True)


@pytest.mark.old_machine_version
@pytest.mark.parametrize(
    ("has_had_jobs", "config", "expected_s"),
    [
        (False, Config(), WEEK_S),
        (True, Config(), 0),
        (False, Config(slurm_conf="/etc/slurm/slurm.conf"), 0),
        (True, Config(job_retention="2d"), 2 * 86400),
        (False, Config(job_retention="0"), 0),
    ],
)
def test_only_a_new_cluster_retains_jobs_by_default(has_had_jobs, config, expected_s):
    world = World(begin=Cluster(machine_version=6))
    if has_had_jobs:
        world.end(job_id := world.start())
        world.do(c.PurgeJobs(now_s=world.now_s, ids=(job_id,)))
    settings = build_configure_command(config, now_s=0, keep_changes=True).settings
    assert versions.switch_version(world.cluster, 7).with_(settings=settings).job_retention_s == expected_s


def test_retention_cannot_be_unlimited():
    with pytest.raises(ValueError, match="at most 365d"):
        values.retention("unlimited")
