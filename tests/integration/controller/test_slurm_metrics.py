"""Access rules and limits of the HTTP endpoints on the controller's Slurm port."""

import contextlib
import http.client
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest
from prometheus_client.parser import text_string_to_metric_families

from flurm.bridge.info.metrics import PAGES
from flurm.controller import metrics_endpoint
from flurm.net.server.slurm_port_http import MAX_HEAD_BYTES
from protocol.auth import TokenKey
from protocol.auth.jwt import make_user_token
from tests.support.controller.in_process import http_get, is_connection_refused, running_controller
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only
CONF = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
AuthAltTypes=auth/jwt
MetricsType=metrics/openmetrics
NodeName=n1 NodeAddr=127.0.0.1 Port={port}
PartitionName=p Nodes=ALL
"""


def controller_with(directory, *lines, owner_only=False):
    path = directory / "slurm.conf"
    path.write_text(CONF.format(port=free_ports(1)[0]) + "".join(f"{line}\n" for line in lines))
    return running_controller(directory, slurm_conf=str(path), controller_name="localhost", owner_only=owner_only)


def get(controller, path="/metrics/jobs", token=None):
    """Return the response to a request on the Slurm port, with its body in `text`."""
    address = controller.config.slurmctld_host, controller.config.slurmctld_port
    with contextlib.closing(http.client.HTTPConnection(*address, timeout=60)) as connection:
        connection.request("GET", path, headers={"X-SLURM-USER-TOKEN": token} if token else {})
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


def test_private_data_limits_metrics_to_valid_tokens_of_administrators(tmp_path):
    with controller_with(tmp_path, "PrivateData=jobs") as controller:
        key, now_s = controller.system.env.authority.jwt_key, time.time()
        refused = [
            None,
            "not a t\xf6ken",
            make_user_token(key, "nobody", now_s),
            make_user_token(key, "root", now_s - 86_400),
            make_user_token(TokenKey(b"x" * 32), "root", now_s),
        ]
        for path in PAGES:
            assert get(controller, path, make_user_token(key, "root", now_s)).status == 200
            responses = [get(controller, path, token) for token in refused]
            assert {(response.status, response.text) for response in responses} == {(401, "")}


def test_personal_cluster_serves_no_metrics_without_a_token(tmp_path):
    with controller_with(tmp_path, owner_only=True) as controller:
        assert get(controller).status == 401


@pytest.mark.parametrize(("line", "status"), [("", 200), ("MetricsAuthUsers=nobody", 401)])
@pytest.mark.keys("MetricsParameters.ignore_private_data")
def test_ignore_private_data_opens_metrics_unless_users_are_listed(tmp_path, line, status):
    with controller_with(tmp_path, "PrivateData=jobs", "MetricsParameters=ignore_private_data", line) as controller:
        assert get(controller).status == status


def test_prometheus_parses_every_page_as_described_gauges(tmp_path):
    with controller_with(tmp_path) as controller:
        for path in PAGES:
            families = text_string_to_metric_families(get(controller, path).text)
            assert {(family.type, bool(family.documentation)) for family in families} == {("gauge", True)}


def test_verbose_readiness_lists_its_checks(tmp_path):
    with controller_with(tmp_path) as controller:
        response = get(controller, "/readyz?verbose")
    assert (response.status, response.text) == (200, "live: yes\naccepting requests: yes\n")


@pytest.mark.keys("CommunicationParameters.disable_http")
def test_disable_http_closes_the_connection(tmp_path):
    with controller_with(tmp_path, "CommunicationParameters=disable_http") as controller:
        for path in ("/livez", "/metrics/jobs"):
            with pytest.raises(ConnectionError):
                get(controller, path)


def test_oversized_request_closes_the_connection(tmp_path):
    with controller_with(tmp_path) as controller, pytest.raises(ConnectionError):
        get(controller, token="x" * MAX_HEAD_BYTES)


def test_surplus_scrapes_are_refused_while_probes_are_answered(tmp_path, monkeypatch):
    release = threading.Event()
    monkeypatch.setattr(metrics_endpoint, "MAX_SCRAPES", 2)
    monkeypatch.setattr(metrics_endpoint, "render_page", lambda *_: b"%d" % release.wait(60))
    with controller_with(tmp_path) as controller, ThreadPoolExecutor(3) as pool:
        scrapes = as_completed([pool.submit(get, controller) for _ in range(3)])
        assert next(scrapes).result().status == 503
        assert get(controller, "/livez").status == 204
        release.set()
        assert [scrape.result().status for scrape in scrapes] == [200, 200]
        wait_until(lambda: get(controller).status == 200)


def test_follower_answers_probes_and_redirects_scrapes(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        assert get(cluster.controllers["c2"], "/readyz").status == 204
        response = get(cluster.controllers["c2"])
    assert (response.status, response.getheader("Location")) == (303, f"http://127.0.0.1:{cluster.port}/metrics/jobs")


def test_controller_without_quorum_stays_live_on_its_http_port(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        for name in ("c2", "c3"):
            cluster.controllers.pop(name).stop()
        wait_until(lambda: is_connection_refused(("127.0.0.1", cluster.port)))
        assert http_get(cluster.controllers["c1"], "/health/live")[0] == 200
