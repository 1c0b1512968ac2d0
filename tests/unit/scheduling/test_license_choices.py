"""Tests for jobs that accept any one of several licenses: `sbatch -L 'a|b'`."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs import validation
from flurm.core.jobs.targets import Target
from flurm.core.policy import effective_limits
from flurm.core.records.enums import JobState, Refusal
from flurm.core.select import licenses
from flurm.migrate.convert.jobs import convert_request
from protocol.messages import JobInfo
from protocol.versions import NEWEST
from tests.support.scheduling.site import ALICE, SchedulingSite, make_spec, run_hetjob


def licenses_or_reasons(site, *ids):
    """Return the licenses of each running job, and the pending reason of each other job."""
    return [site.job(job_id).spec.licenses if site.job(job_id).allocation else site.reason(job_id) for job_id in ids]


@pytest.mark.parametrize("text", ["a|b,a", "a|b;a", "a|nope", "a:3|b", "|", "|".join(f"b:{n}" for n in range(65))])
def test_invalid_license_choice_is_rejected(text):
    assert not licenses.are_valid(text, "a:2,b:99")


def test_jobs_get_first_available_license():
    site = SchedulingSite("Licenses=a:2,b:1")
    jobs = [site.submit(licenses="a:2|b") for _ in range(3)]
    site.wait()
    assert licenses_or_reasons(site, *jobs) == ["a:2", "b", "Licenses"]
    assert "is waiting for the licenses a:2|b (unused: 0 of a, 0 of b)" in site.explain(jobs[2])
    site.cancel(jobs[1])
    assert licenses_or_reasons(site, jobs[2]) == ["b"]


def test_each_array_task_chooses_separately():
    site = SchedulingSite("Licenses=a,b")
    array = site.run(licenses="a|b", array=c.ArrayRequest(0b111))
    assert dict(licenses.used(site.cluster).counts) == {"a": 1, "b": 1}
    assert site.job(array).spec.licenses == "a|b"


def test_requeued_job_chooses_again():
    site = SchedulingSite("Licenses=a,b")
    job, rival = site.run(licenses="a|b"), site.run(licenses="a")
    site.execute(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(130)
    assert licenses_or_reasons(site, job, rival) == ["b", "a"]


def test_license_denied_by_limit_is_skipped():
    site = SchedulingSite("Licenses=a:9,b", "AccountingStorageTRES=license/a", "AccountingStorageEnforce=limits")
    site.set_limits("physics", grp_tres={site.cluster.registry.tres["license/a"].id: 1})
    assert licenses_or_reasons(site, *[site.run(licenses="a|b") for _ in range(3)]) == ["a", "b", "Licenses"]


def test_reserved_license_is_skipped():
    site = SchedulingSite("Licenses=a,b")
    site.reserve(flags="ANY_NODES", plain={"licenses": "a"})
    assert licenses_or_reasons(site, site.run(licenses="a|b")) == ["b"]


def test_hetjob_component_leaves_license_needed_by_another():
    site = SchedulingSite("Licenses=a,b")
    component = c.SubmitJob(make_spec(licenses="a|b"), now_s=site.now_s)
    assert validation.validate_submission(site.cluster, component.with_(other_components=(component,))) is None
    assert (
        validation.validate_submission(site.cluster, component.with_(other_components=(component, component))).code
        is Refusal.INVALID_LICENSES
    )
    assert licenses_or_reasons(site, *run_hetjob(site, make_spec(licenses="a|b"), make_spec(licenses="a"))) == [
        "b",
        "a",
    ]


def test_running_job_can_release_but_not_swap_licenses():
    site = SchedulingSite("Licenses=a:2,b")
    job = site.run(licenses="a:2|b")
    for text in ("b", "b|a", "a"):
        site.execute(c.UpdateJob(ALICE, Target(job), spec_changes={"licenses": text}, now_s=site.now_s))
        assert licenses.without_choice(site.job(job).spec).licenses == ("a" if text == "a" else "a:2|b")


def test_imported_job_keeps_allocated_license():
    info = JobInfo(job_state=JobState.RUNNING, licenses="a|b", licenses_allocated="b:1")
    spec, _ = convert_request(info, NEWEST, str)
    assert (spec.licenses, spec.license_choice) == ("b:1", "a|b")


@pytest.mark.parametrize(
    ("limit", "is_accepted"),
    [({"max_tres_pj": {"a": 0, "b": 0}}, False), ({"max_tres_pj": {"a": 0}}, True), ({"min_tres_pj": {"b": 1}}, True)],
)
def test_deny_on_limit_rejects_only_if_every_choice_violates_limit(limit, is_accepted):
    site = deny_on_limit_site(limit)
    job = site.submit(qos="strict", licenses="a|b")
    assert (job is not Refusal.ACCOUNTING_POLICY) == is_accepted


def test_hetjob_is_rejected_if_every_combination_violates_limit():
    site = deny_on_limit_site({"grp_tres": {"a": 1, "b": 1}})
    component = c.SubmitJob(make_spec(licenses="a|b", qos="strict"), now_s=site.now_s)
    assert validation.validate_submission(site.cluster, component.with_(other_components=(component,))) is None
    assert (
        validation.validate_submission(site.cluster, component.with_(other_components=(component, component))).code
        is Refusal.ACCOUNTING_POLICY
    )


def test_implicit_time_limit_uses_best_choice():
    site = deny_on_limit_site({"max_tres_mins_pj": {"a": 5, "b": 8}})
    job = site.job(site.run(1, None, qos="strict", licenses="a|b"))
    assert (job.spec.licenses, job.time_limit_min) == ("b", 8)


def deny_on_limit_site(limits):
    """Build a cluster with a DenyOnLimit QOS `strict`. `limits` maps limit names to counts by license."""
    site = SchedulingSite(
        "Licenses=a:9,b:9", "AccountingStorageTRES=license/a,license/b", "AccountingStorageEnforce=limits"
    )
    tres = site.cluster.registry.tres
    by_id = {
        name: {tres[f"license/{license_name}"].id: n for license_name, n in counts.items()}
        for name, counts in limits.items()
    }
    site.add_qos("strict", effective_limits.DENY_LIMIT, **by_id)
    return site
