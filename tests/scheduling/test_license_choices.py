"""Jobs for which one license will do as well as another: `sbatch -L 'a|b'`."""

import pytest

from flurm.bridge.importing.jobs import request_of
from flurm.core import commands as c
from flurm.core.jobs import acceptance
from flurm.core.jobs.targets import Target
from flurm.core.places import licenses
from flurm.core.policy import terms
from flurm.core.records.enums import JobState, Refusal
from protocol.messages import JobInfo
from protocol.versions import NEWEST
from tests.resources.test_parts import run
from tests.scheduling.site import ALICE, Site, spec_of


def held(site, *ids):
    return [site.job(each).spec.licenses if site.job(each).allocation else site.reason(each) for each in ids]


@pytest.mark.parametrize("text", ["a|b,a", "a|b;a", "a|nope", "a:3|b", "|", "|".join(f"b:{n}" for n in range(65))])
def test_a_choice_is_between_a_few_single_licenses_that_are_there(text):
    assert not licenses.are_valid(text, "a:2,b:99")


def test_jobs_of_one_pass_get_the_first_that_is_left_and_the_last_one_what_comes_free():
    site = Site("Licenses=a:2,b:1")
    jobs = [site.submit(licenses="a:2|b") for _ in range(3)]
    site.wait()
    assert held(site, *jobs) == ["a:2", "b", "Licenses"]
    assert "is waiting for the licenses a:2|b (unused: 0 of a, 0 of b)" in site.why(jobs[2])
    site.cancel(jobs[1])
    assert held(site, jobs[2]) == ["b"]


def test_each_task_of_an_array_chooses():
    site = Site("Licenses=a,b")
    array = site.run(licenses="a|b", array=c.ArrayRequest(0b111))
    assert dict(licenses.used(site.cluster).counts) == {"a": 1, "b": 1}
    assert site.job(array).spec.licenses == "a|b"


def test_the_next_run_chooses_anew():
    site = Site("Licenses=a,b")
    job, rival = site.run(licenses="a|b"), site.run(licenses="a")
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.wait(130)
    assert held(site, job, rival) == ["b", "a"]


def test_one_that_a_limit_denies_is_passed_over():
    site = Site("Licenses=a:9,b", "AccountingStorageTRES=license/a", "AccountingStorageEnforce=limits")
    site.limit("physics", grp_tres={site.cluster.registry.tres["license/a"].id: 1})
    assert held(site, *[site.run(licenses="a|b") for _ in range(3)]) == ["a", "b", "Licenses"]


def test_one_that_is_reserved_for_others_is_passed_over():
    site = Site("Licenses=a,b")
    site.reserve(flags="ANY_NODES", plain={"licenses": "a"})
    assert held(site, site.run(licenses="a|b")) == ["b"]


def test_a_part_leaves_to_another_part_what_that_needs():
    site = Site("Licenses=a,b")
    part = c.SubmitJob(spec_of(licenses="a|b"), now_s=site.now_s)
    assert acceptance.check(site.cluster, part.with_(followers=(part,))) is None
    assert acceptance.check(site.cluster, part.with_(followers=(part, part))).code is Refusal.INVALID_LICENSES
    assert held(site, *run(site, spec_of(licenses="a|b"), spec_of(licenses="a"))) == ["b", "a"]


def test_a_running_job_may_give_back_but_gets_no_other():
    site = Site("Licenses=a:2,b")
    job = site.run(licenses="a:2|b")
    for text in ("b", "b|a", "a"):
        site.do(c.UpdateJob(ALICE, Target(job), spec_changes={"licenses": text}, now_s=site.now_s))
        assert licenses.as_asked(site.job(job).spec).licenses == ("a" if text == "a" else "a:2|b")


def test_a_job_that_is_taken_over_from_slurmctld_holds_what_it_has_got_there():
    info = JobInfo(job_state=JobState.RUNNING, licenses="a|b", licenses_allocated="b:1")
    spec, _ = request_of(info, NEWEST, str)
    assert (spec.licenses, spec.license_choice) == ("b:1", "a|b")


@pytest.mark.parametrize(
    ("limit", "is_taken"),
    [({"max_tres_pj": {"a": 0, "b": 0}}, False), ({"max_tres_pj": {"a": 0}}, True), ({"min_tres_pj": {"b": 1}}, True)],
)
def test_under_deny_on_limit_a_job_is_refused_where_each_of_its_choices_would_be(limit, is_taken):
    site = strict_site(limit)
    job = site.submit(qos="strict", licenses="a|b")
    assert (job is not Refusal.ACCOUNTING_POLICY) == is_taken


def test_parts_are_refused_where_they_break_a_limit_together_whatever_they_choose():
    site = strict_site({"grp_tres": {"a": 1, "b": 1}})
    part = c.SubmitJob(spec_of(licenses="a|b", qos="strict"), now_s=site.now_s)
    assert acceptance.check(site.cluster, part.with_(followers=(part,))) is None
    assert acceptance.check(site.cluster, part.with_(followers=(part, part))).code is Refusal.ACCOUNTING_POLICY


def test_a_job_that_names_no_time_gets_what_its_best_choice_allows():
    site = strict_site({"max_tres_mins_pj": {"a": 5, "b": 8}})
    job = site.job(site.run(1, None, qos="strict", licenses="a|b"))
    assert (job.spec.licenses, job.time_limit_min) == ("b", 8)


def strict_site(limits):
    site = Site("Licenses=a:9,b:9", "AccountingStorageTRES=license/a,license/b", "AccountingStorageEnforce=limits")
    tres = site.cluster.registry.tres
    by_id = {name: {tres[f"license/{each}"].id: n for each, n in its.items()} for name, its in limits.items()}
    site.qos("strict", terms.DENY_LIMIT, **by_id)
    return site
