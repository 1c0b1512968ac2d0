"""Feature changes on a cluster that has power saving but no RebootProgram."""

import pytest

from flurm.bridge.jobs.script_environment import build_script_request
from flurm.core import commands as c
from flurm.core.effects import LaunchBatch
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import FeatureHelper, HelperSettings
from tests.support.power.site import CloudSite

HELPERS = HelperSettings((FeatureHelper("eco", "/h"), FeatureHelper("turbo", "/h")))


def register(site, name, active):
    site.now_s += 10
    facts = site.node(name).facts.with_(
        helper_features=("eco", "turbo"), active_helper_features=(active,), boot_s=site.now_s
    )
    site.do(c.RegisterNode(name, facts, now_s=site.now_s))


@pytest.fixture
def site():
    site = CloudSite()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(feature_helpers=HELPERS))
    for name in ("n1", "n2"):
        register(site, name, "eco")
    return site


def power_down(site, names):
    site.set_node_state(names, "power_down")
    site.advance()
    site.advance(3600)


@pytest.mark.parametrize("is_asleep", [False, True])
def test_resume_program_gets_the_features(site, is_asleep):
    if is_asleep:
        power_down(site, "n1")
    job_id = site.allocate("n1", features="turbo")
    assert site.advance() == [f"{site.cluster.settings.power.resume_program} n1 turbo"]
    register(site, "n1", "turbo")
    site.advance()
    assert site.job(job_id).launch == "wanted" and LaunchBatch(job_id) in site.effects


def test_resume_program_has_its_usual_environment_on_a_running_node(site):
    site.allocate("n1", features="turbo")
    site.advance(finish_programs=False)
    (run,) = site.cluster.programs.values()
    assert {"PATH", "SLURM_CONF"} <= build_script_request(run, 0, site.cluster, site.config)["env"].keys()


def test_resume_program_runs_once_for_each_set_of_features(site):
    power_down(site, "n[1-2]")
    site.allocate("n1", features="turbo")
    site.allocate("n2")
    assert [line.split()[1:] for line in site.advance()] == [["n1", "turbo"], ["n2"]]


def test_change_that_nothing_can_make_is_refused(site):
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(power=None))
    assert site.submit_rejected(features="turbo") is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
