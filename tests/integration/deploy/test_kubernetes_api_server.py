"""The documented Kubernetes commands, run against a real API server, etcd and controller manager.

There is no kubelet, so the pods stay pending. test_kubernetes.py runs their containers.
"""

import base64
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import conda
from tests.support.deploy import images
from tests.support.deploy.kubernetes import KUBERNETES_MARKS, OLDEST_KUBERNETES
from tests.support.slurm.sandbox import PATH, Sandbox
from tests.support.waiting import wait_until

pytestmark = KUBERNETES_MARKS

TIMEOUT_S = 300
SETUP_SCRIPT = """
openssl genrsa -out accounts.key 2048
token=$(openssl rand -hex 16); echo "$token,admin,1,system:masters" > tokens.csv
kubectl config set-cluster it --server https://127.0.0.1:6443 --certificate-authority "$PWD/tls/apiserver.crt"
kubectl config set-credentials it --token "$token"
kubectl config set-context it --cluster it --user it; kubectl config use-context it
"""
SIDECAR_SETUP_SCRIPT = """
mkdir -p /mnt/account /mnt/tokens/controller-tokens /mnt/tokens/host-tokens
for file in controller-tokens/controller host-tokens/node host-tokens/login; do echo $file > /mnt/tokens/$file; done
cd /mnt/account; kubectl -n flurm create token ctl > token; echo flurm > namespace
cp /mnt/cluster/tls/apiserver.crt ca.crt
"""
SIDECAR_SCRIPT = f"""
mount -t tmpfs tmpfs /run && mount --mkdir --bind /mnt/account /run/secrets/kubernetes.io/serviceaccount &&
export KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=6443 FLURM_TOKENS=/mnt/tokens &&
exec {images.DEPLOY}/container/flurm-tokens upload
"""
DAEMONS = {
    "etcd": "--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379",
    "kube-apiserver": f"--emulated-version {OLDEST_KUBERNETES} --etcd-servers http://127.0.0.1:2379 "
    "--bind-address 127.0.0.1 --authorization-mode RBAC"
    " --advertise-address 10.77.0.1 --cert-dir tls --token-auth-file tokens.csv --service-account-issuer https://ctl"
    " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key",
    "kube-controller-manager": "--kubeconfig /mnt/root/.kube/config --leader-elect=false --secure-port 0"
    " --controllers statefulset,deployment,replicaset,daemonset,disruption,serviceaccount",
}


class Kubernetes(Sandbox):
    """A Kubernetes control plane with one node, in a private network."""

    def __init__(self) -> None:
        programs = conda.ensure_conda_env("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
        super().__init__(munged=False)
        self._variables = {"PATH": f"{Path(sys.executable).parent}:{programs}/bin:{PATH}"}

    def start_control_plane(self) -> None:
        self.check_shell(SETUP_SCRIPT, "/mnt/cluster")
        for name in ("etcd", "kube-apiserver"):
            self._start(name)
        wait_until(lambda: self.run("kubectl get --raw /readyz", env=self._variables).exit == 0, TIMEOUT_S)
        self._start("kube-controller-manager")
        self.check_shell(
            """echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "one"}}' | kubectl create -f -"""
        )
        self.check_shell("kubectl taint node one node.kubernetes.io/not-ready-")

    def check_shell(self, lines: str, directory: object = images.PROJECT) -> str:
        """Run command lines, all of which must succeed, and return their combined output."""
        result = self.run(f"set -e; exec 2>&1\n{lines}", env=self._variables, cwd=str(directory), timeout_s=TIMEOUT_S)
        assert result.exit == 0, result.stdout
        return result.stdout

    def list_resources(self, kind: str) -> dict[str, dict]:
        items = json.loads(self.check_shell(f"kubectl -n flurm get {kind} -o json"))["items"]
        return {item["metadata"]["name"]: item for item in items}

    def _start(self, name: str) -> None:
        self.spawn([name, *DAEMONS[name].split()], f"/mnt/{name}.log", env=self._variables)


@pytest.fixture
def kubernetes() -> Iterator[Kubernetes]:
    with Kubernetes() as control_plane:
        control_plane.start_control_plane()
        yield control_plane


@conda.needs_micromamba
def test_manifests_apply_cleanly_and_create_pods_with_their_volumes(kubernetes):
    page = (images.PROJECT / "docs/administration/deployment.md").read_text()
    lines = re.search(r"^kubectl create namespace .*?^kubectl apply -k deploy$", page, re.M | re.S)[0]
    assert "Warning" not in kubernetes.check_shell(lines)

    expected = ["ctl-1", "ctl-2", "ctl-3", "database-0", "dbd-1", "grafana", "login", "node-1", "node-2"]
    expected += ["node-exporter", "prometheus-0"]  # dbd-2 is created once dbd-1 is ready
    wait_until(lambda: len(kubernetes.list_resources("pods")) == len(expected), TIMEOUT_S)
    pods = kubernetes.list_resources("pods")
    assert [name[: len(prefix)] for name, prefix in zip(sorted(pods), expected, strict=True)] == expected

    existing = {
        kind: kubernetes.list_resources(kind).keys() for kind in ("secret", "configMap", "persistentVolumeClaim")
    }
    assert existing["secret"] == {"database-key", "controller-tokens", "host-tokens"}
    for volume in (item for pod in pods.values() for item in pod["spec"]["volumes"]):
        for kind, key in (("secret", "secretName"), ("configMap", "name"), ("persistentVolumeClaim", "claimName")):
            assert kind not in volume or volume[kind][key] in existing[kind], volume

    labels = [pod["metadata"]["labels"].items() for pod in pods.values()]
    selectors = {name: item["spec"]["selector"].items() for name, item in kubernetes.list_resources("services").items()}
    assert [name for name, selector in selectors.items() if not any(selector <= item for item in labels)] == ["dbd-2"]
    wait_until(
        lambda: kubernetes.list_resources("poddisruptionbudgets")["ctl"]["status"]["desiredHealthy"] == 2, TIMEOUT_S
    )

    def stored_tokens() -> dict[str, str]:
        return {
            f"{name}/{key}": base64.b64decode(value).decode()
            for name, secret in kubernetes.list_resources("secret").items()
            for key, value in secret.get("data", {}).items()
            if name != "database-key"
        }

    kubernetes.check_shell(SIDECAR_SETUP_SCRIPT)
    kubernetes.spawn(["unshare", "--mount", "sh", "-c", SIDECAR_SCRIPT], "/mnt/sidecar.log")
    tokens = {name: name for name in ("controller-tokens/controller", "host-tokens/node", "host-tokens/login")}
    wait_until(lambda: stored_tokens() == tokens, TIMEOUT_S)
    kubernetes.write("/mnt/tokens/host-tokens/node", "later\n")
    wait_until(lambda: stored_tokens() == tokens | {"host-tokens/node": "later"}, TIMEOUT_S)
    for account, action in (("default", "get secret/controller-tokens"), ("ctl", "patch secret/database-key")):
        question = f"kubectl -n flurm auth can-i {action} --as system:serviceaccount:flurm:{account} || true"
        assert kubernetes.check_shell(question) == "no\n"

    diff = kubernetes.check_shell("kubectl diff -k deploy")
    assert diff == ""
