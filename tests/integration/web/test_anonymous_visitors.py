"""No route shows an anonymous visitor the accounts, QOS, data sets or past usage."""

import re
from itertools import product

import pytest
from immutables import Map

from flurm.core import commands as c
from flurm.core.records.storage import DataVersion
from flurm.web.app import create_public_app
from flurm.web.pages.admin.page import ADMIN_FORMS
from tests.support.accounting.lab import AccountingLab
from tests.support.controller.in_process import running_controller
from tests.support.core.world import BOB
from tests.support.web.administration import AdminSite
from tests.support.web.harness import WebClient, token_of
from tests.thorough import thorough_only

REST_PATHS = [f"v0.0.42/{name}" for name in ("accounts", "associations", "users", "qos", "shares", "jobs", "config")]
PARAMETERS = {
    "job": ["1"],
    "node": ["n1"],
    "name": ["missing.css"],
    "form": list(ADMIN_FORMS),
    "rest:path": REST_PATHS,
}
"""The values to try for each parameter of a route."""
QUERY = "?state=all&by=account"


def list_requests(system):
    """Yield each method and path of the public application."""
    for route in create_public_app(system).routes:
        template = re.sub(r"{.*?}", "{}", route.path)
        for values in product(*(PARAMETERS[name] for name in re.findall(r"{(.*?)}", route.path))):
            for method in sorted(route.methods & {"GET", "POST"}):
                yield method, template.format(*values) + QUERY


def find_secrets(client, system, methods=("GET", "POST")):
    """Return each word that starts with `secret` in any response, with a request that shows it."""
    found = {}
    for method, path in list_requests(system):
        if method in methods:
            response = client.get(path) if method == "GET" else client.post(path, {})
            found |= dict.fromkeys(re.findall(r"secret_\w+", response.html), f"{method} {path}")
    return found


@pytest.fixture
def lab(tmp_path):
    """A lab whose only job, of Bob in the account secret_used, ended an hour ago."""
    lab = AccountingLab(tmp_path)
    lab.add("secret_used", "bob")
    lab.add("secret_account", "secret_member")
    lab.set_quota("account secret_account", gpus=1)
    lab.run(600, user=BOB, user_name="bob")
    lab.finish_epilogs(1)
    lab.do(c.PurgeJobs((1,), now_s=lab.now_s + 3600))
    version = DataVersion("digest", "alice", "secret_data", 1, is_shared=True, size=1, files=1, holders=("n1",))
    lab.cluster = lab.cluster.with_(data_versions=Map(digest=version))
    yield lab
    lab.store.close()


def test_cluster_state_is_hidden(fresh_web_ui, controller, lab):
    web_ui = fresh_web_ui
    web_ui.system.call = controller.system.call
    web_ui.show(lab)
    assert find_secrets(WebClient(web_ui.port), web_ui.system) == {}
    root = WebClient(web_ui.port, token_of(web_ui.env, "root"))
    shown = {word for path in ("/usage", "/data") for word in re.findall(r"secret_\w+", root.get(path).html)}
    assert shown == {"secret_used", "secret_account", "secret_member", "secret_data"}


def test_live_updates_of_the_usage_page_are_filtered_too(fresh_web_ui, lab):
    fresh_web_ui.show(lab)
    with WebClient(fresh_web_ui.port).events("/usage") as events:
        update = next(str(data) for kind, data in events if kind != "user")
    assert "Current usage" in update and "secret_" not in update


@thorough_only
def test_accounting_storage_is_hidden(tmp_path):
    with running_controller(tmp_path, owner_only=False, fair_sharing=True, **{"slurm.MaxNodeCount": 20}) as application:
        site = AdminSite(application)
        site.sacctmgr(
            "add account secret_account", "add user secret_member account=secret_account", "add qos secret_qos"
        )
        assert find_secrets(WebClient(site.port), site.system) == {}
        assert {"secret_account", "secret_member", "secret_qos"} <= set(
            find_secrets(site.log_in("root"), site.system, methods=["GET"])
        )
