"""The documentation's lines for Kubernetes, typed at a real API server with its etcd and its controllers, which make
the pods. There is no kubelet, so those stay pending: test_kubernetes.py runs their containers."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import conda
from tests.application.controllers import until
from tests.deploy import images
from tests.deploy.test_kubernetes import OLDEST, SECRETS, pytestmark  # noqa: F401
from tests.slurm.sandbox import PATH, Sandbox

PATIENCE_S = 300
PREPARE = """
openssl genrsa -out accounts.key 2048
token=$(openssl rand -hex 16); echo "$token,admin,1,system:masters" > tokens.csv
kubectl config set-cluster it --server https://127.0.0.1:6443 --certificate-authority "$PWD/tls/apiserver.crt"
kubectl config set-credentials it --token "$token"
kubectl config set-context it --cluster it --user it; kubectl config use-context it
"""
DAEMONS = {
    "etcd": "--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379",
    "kube-apiserver": f"--emulated-version {OLDEST} --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1"
    " --advertise-address 10.77.0.1 --cert-dir tls --token-auth-file tokens.csv --service-account-issuer https://ctl"
    " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key",
    "kube-controller-manager": "--kubeconfig /mnt/root/.kube/config --leader-elect=false --secure-port 0"
    " --controllers statefulset,deployment,replicaset,daemonset,disruption,serviceaccount",
}


class Kubernetes(Sandbox):
    """On a network of its own, with one machine."""

    def __init__(self) -> None:
        programs = conda.environment("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
        super().__init__(munged=False)
        self._variables = {"PATH": f"{Path(sys.executable).parent}:{programs}/bin:{PATH}"}

    def begin(self) -> None:
        self.do(PREPARE, "/mnt/cluster")
        for name in ("etcd", "kube-apiserver"):
            self._start(name)
        until(lambda: self.run("kubectl get --raw /readyz", env=self._variables).exit == 0, PATIENCE_S)
        self._start("kube-controller-manager")
        self.do("""echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "one"}}' | kubectl create -f -""")
        self.do("kubectl taint node one node.kubernetes.io/not-ready-")

    def do(self, lines: str, folder: object = images.PROJECT) -> str:
        """All that they print; each has to succeed."""
        done = self.run(f"set -e; exec 2>&1\n{lines}", env=self._variables, cwd=str(folder), timeout_s=PATIENCE_S)
        assert done.exit == 0, done.stdout
        return done.stdout

    def all_of(self, kind: str) -> dict[str, dict]:
        found = json.loads(self.do(f"kubectl -n flurm get {kind} -o json"))["items"]
        return {each["metadata"]["name"]: each for each in found}

    def _start(self, name: str) -> None:
        self.spawn([name, *DAEMONS[name].split()], f"/mnt/{name}.log", env=self._variables)


@pytest.fixture
def kubernetes() -> Iterator[Kubernetes]:
    with Kubernetes() as it:
        it.begin()
        yield it


@conda.needs_micromamba
def test_all_is_taken_without_a_warning_and_the_pods_are_made_with_what_they_mount(kubernetes):
    page = (images.PROJECT / "docs/administration/deployment.md").read_text()
    lines = re.search(r"^deploy/container/flurm-keys .*?^kubectl apply -k deploy$", page, re.M | re.S)[0]
    assert "Warning" not in kubernetes.do(lines)

    expected = ["ctl-1", "ctl-2", "ctl-3", "database-0", "dbd-1", "grafana", "login", "node-1", "node-2"]
    expected += ["node-exporter", "prometheus-0"]  # dbd-2 comes when dbd-1 is ready
    until(lambda: len(kubernetes.all_of("pods")) == len(expected), PATIENCE_S)
    pods = kubernetes.all_of("pods")
    assert [name[: len(begin)] for name, begin in zip(sorted(pods), expected, strict=True)] == expected

    there = {kind: kubernetes.all_of(kind).keys() for kind in ("secret", "configMap", "persistentVolumeClaim")}
    assert there["secret"] == SECRETS.keys()
    for volume in (each for pod in pods.values() for each in pod["spec"]["volumes"]):
        for kind, key in (("secret", "secretName"), ("configMap", "name"), ("persistentVolumeClaim", "claimName")):
            assert kind not in volume or volume[kind][key] in there[kind], volume

    labels = [pod["metadata"]["labels"].items() for pod in pods.values()]
    selectors = {name: each["spec"]["selector"].items() for name, each in kubernetes.all_of("services").items()}
    assert [name for name, wanted in selectors.items() if not any(wanted <= each for each in labels)] == ["dbd-2"]
    until(lambda: kubernetes.all_of("poddisruptionbudgets")["ctl"]["status"]["desiredHealthy"] == 2, PATIENCE_S)

    again = kubernetes.do("kubectl diff -k deploy")
    assert again == ""
