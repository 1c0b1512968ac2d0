"""Probes and Slurm's metrics on the Slurm ports of the controller and flurmd."""

import pytest

from tests.support.steps import two_node_cluster
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


@thorough_only
@pytest.mark.keys("MetricsType", "MetricsAuthUsers")
def test_probes_are_public_and_metrics_need_a_listed_user(monkeypatch):
    monkeypatch.setattr(two_node_cluster, "CONF", two_node_cluster.CONF + "AuthAltTypes=auth/jwt\n")
    conf = "MetricsType=metrics/openmetrics\nMetricsAuthUsers=alice\n"
    with two_node_cluster.TwoNodeCluster() as site:
        # Slurm 22.05's clients, which wait for the cluster to start, reject these keys.
        site.check_output(f"echo '{conf}' >> /etc/slurm/slurm.conf; flurm scontrol reconfigure", "root")
        get = "curl -si --noproxy '*'"
        assert site.check_output(f"{get} {{ctl:6817,n1:6818}}/{{livez,readyz,healthz}}").count(" 204 ") == 6
        assert " 401 " in site.check_output(f"{get} ctl:6817/metrics/jobs")
        scrape = f'export $(flurm scontrol token); {get} -H "Authorization: Bearer $SLURM_JWT" ctl:6817/metrics/'
        assert " 401 " in site.check_output(scrape + "jobs", "bob")
        assert "slurm_jobs_hold 1\n" in site.check_output(f"flurm sbatch -H --wrap true; {scrape}jobs")
        assert site.check_output(scrape + "{nodes,partitions,scheduler,jobs-users-accts}").count(" 200 OK") == 4
