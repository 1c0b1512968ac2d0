"""The manifests: what kubectl makes of them fits Kubernetes' schemas, and their containers run a job as processes."""

from __future__ import annotations

import functools
from collections.abc import Iterator

import kubernetes_validate
import pytest
import yaml

from tests.application.controllers import until
from tests.deploy import images
from tests.deploy.dashboards import DASHBOARDS
from tests.deploy.docker import HOME
from tests.deploy.machine import Machine, compose_config
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(images.missing() is not None, reason=images.missing() or ""),
    pytest.mark.timeout(1800),
]

OLDEST = "1.31"
SECRETS = {"cluster-key": "cluster", "controller-keys": "controllers", "database-key": "database"}
"""And the folder of flurm-keys that each is made of."""


@functools.cache
def manifests() -> list[dict]:
    made = images.stand_ins()["tools"].run("kubectl", "kustomize", str(images.DEPLOY), seeing=images.PROJECT)
    return list(yaml.safe_load_all(made))


def named(kind: str) -> dict[str, dict]:
    return {each["metadata"]["name"]: each for each in manifests() if each["kind"] == kind}


def pods() -> Iterator[tuple[str, dict, dict]]:
    """Host name, labels and spec of each."""
    for each in manifests():
        if template := each.get("spec", {}).get("template"):
            name, first = each["metadata"]["name"], each["spec"].get("ordinals", {}).get("start")
            for host in [f"{name}-{first + n}" for n in range(each["spec"]["replicas"])] if first else [name]:
                yield (
                    host,
                    template["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": host},
                    template["spec"],
                )


def test_everything_fits_the_schemas_of_the_oldest_kubernetes_that_is_named():
    for each in manifests():
        kubernetes_validate.validate(each, OLDEST, strict=True)
    (dashboards,) = (each["data"] for name, each in named("ConfigMap").items() if name.startswith("dashboards"))
    assert dashboards.keys() == {f"{name}.json" for name in DASHBOARDS}


def test_it_is_the_cluster_of_the_compose_file_under_the_same_names():
    def of_compose(service: dict) -> tuple:
        return service["image"], service["command"], int(service["mem_limit"]), service.get("environment", {})

    def of_pod(container: dict) -> tuple:
        memory = container["resources"]["limits"]["memory"]
        variables = {each["name"]: each["value"] for each in container.get("env", ())}
        return (
            container["image"],
            container.get("args"),
            int(memory[:-2]) << {"Mi": 20, "Gi": 30}[memory[-2:]],
            variables,
        )

    ours = {
        host if number == 0 else container["name"]: (labels, container)
        for host, labels, spec in pods()
        for number, container in enumerate(spec["containers"])
    }
    theirs = {name: of_compose(each) for name, each in compose_config()["services"].items() if name != "keys"}
    assert {name: of_pod(container) for name, (_, container) in ours.items()} == theirs
    for name in ours.keys() - {"login"}:
        selector = named("Service")[name]["spec"]["selector"].items()
        assert {other for other, (labels, _) in ours.items() if selector <= labels.items()} - {"login"} == {name}


def as_service(host: str, spec: dict) -> dict:
    """The first container of a pod, as `tests.deploy.docker` takes it."""
    container, own = spec["containers"][0], spec.get("securityContext", {})
    rights = own | container["securityContext"]
    return {
        "image": container["image"],
        "command": container.get("args"),
        "environment": {each["name"]: each["value"] for each in container.get("env", ())},
        "user": f"{rights['runAsUser']}:{rights['runAsGroup']}" if "runAsUser" in rights else None,
        "init": spec.get("shareProcessNamespace"),
        "read_only": rights.get("readOnlyRootFilesystem"),
        "cap_drop": rights.get("capabilities", {}).get("drop", ()),
        "security_opt": [] if rights["allowPrivilegeEscalation"] else ["no-new-privileges:true"],
        "networks": {"pods": None},
        "healthcheck": {"test": ["CMD", *container["readinessProbe"]["exec"]["command"]]},
        "volumes": [
            {
                "type": "bind",
                "source": f"/mnt/{'home' if each['name'] == 'home' else host + '/' + each['name']}",
                "target": each["mountPath"],
                "read_only": each.get("readOnly"),
            }
            for each in container["volumeMounts"]
        ],
    }


def lay_out(machine: Machine, host: str, spec: dict) -> None:
    """A pod's volumes, with the owners and modes that a kubelet gives them."""
    group, declared = spec.get("securityContext", {}).get("fsGroup"), {each["name"]: each for each in spec["volumes"]}
    for name in (each["name"] for each in spec["containers"][0]["volumeMounts"] if each["name"] != "home"):
        volume, place = declared.get(name, {}), f"/mnt/{host}/{name}"
        machine.do(f"install -d -m {777 if 'emptyDir' in volume else 755} {place}")
        for file, text in (
            named("ConfigMap")[volume["configMap"]["name"]]["data"].items() if "configMap" in volume else ()
        ):
            machine.write(f"{place}/{file}", text)
        if secret := volume.get("secret"):
            machine.do(
                f"install -m {secret['defaultMode']:o} {HOME}/volumes/keys/{SECRETS[secret['secretName']]}/* {place}"
            )
        if group is not None:
            machine.do(f"chgrp -R {group} {place} && chmod -R g+r {place} && chmod g+ws {place}")


def test_its_containers_come_up_in_any_order_run_a_job_and_a_node_is_replaced_by_its_hooks():
    specs = {host: spec for host, _, spec in pods() if "exec" in spec["containers"][0]["readinessProbe"]}
    services = {host: as_service(host, spec) for host, spec in specs.items()}
    shared = {"type": "bind", "source": str(images.DEPLOY / "shared"), "target": "/etc/slurm", "read_only": True}
    keys = {"type": "volume", "source": "keys", "target": "/keys"}
    services["keys"] = {"image": "flurm:local", "user": "root", "command": ["keys"], "volumes": [shared, keys]}
    with Machine({"services": services, "networks": {"pods": {}}}) as machine:
        machine.do("docker compose run keys && mkdir /mnt/home")
        for host, spec in specs.items():
            lay_out(machine, host, spec)
        machine.do(f"docker compose up {' '.join(specs.keys() - {'dbd-2'})} && docker compose up dbd-2")
        hooks = {
            name: " ".join(each["exec"]["command"])
            for name, each in specs["node-1"]["containers"][0]["lifecycle"].items()
        }
        machine.within("node-1", hooks["preStop"])
        machine.do("docker compose up --force-recreate node-1")
        machine.within("node-1", hooks["postStart"])
        assert sorted(machine.within("login", "timeout 250 srun -N2 hostname", "user").split()) == ["node-1", "node-2"]
        until(lambda: machine.within("login", "sacct -S now-1day -nXPo state || true", "user") == "COMPLETED\n", 300)
        assert machine.within("login", "find /keys /run/flurm -type f -readable", "user") == ""
