"""The Kubernetes manifests match the schemas, and their containers, run as processes, can run a job."""

from __future__ import annotations

import functools
from collections.abc import Iterator

import kubernetes_validate
import yaml

from tests.support.deploy import images
from tests.support.deploy.dashboards import DASHBOARDS
from tests.support.deploy.docker_host import DockerHost, compose_config
from tests.support.deploy.fake_docker import HOME
from tests.support.deploy.kubernetes import KUBERNETES_MARKS, OLDEST_KUBERNETES, SECRETS
from tests.support.waiting import wait_until

pytestmark = KUBERNETES_MARKS


@functools.cache
def manifests() -> list[dict]:
    rendered = images.build_stand_in_images()["tools"].run(
        "kubectl", "kustomize", str(images.DEPLOY), bind_dir=images.PROJECT
    )
    return list(yaml.safe_load_all(rendered))


def manifests_by_name(kind: str) -> dict[str, dict]:
    return {manifest["metadata"]["name"]: manifest for manifest in manifests() if manifest["kind"] == kind}


def pods() -> Iterator[tuple[str, dict, dict]]:
    """Yield (host name, labels, spec) for each pod."""
    for manifest in manifests():
        if template := manifest.get("spec", {}).get("template"):
            name, first = manifest["metadata"]["name"], manifest["spec"].get("ordinals", {}).get("start")
            for host in [f"{name}-{first + n}" for n in range(manifest["spec"]["replicas"])] if first else [name]:
                yield (
                    host,
                    template["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": host},
                    template["spec"],
                )


def test_manifests_match_schemas_of_oldest_supported_kubernetes():
    for manifest in manifests():
        kubernetes_validate.validate(manifest, OLDEST_KUBERNETES, strict=True)
    (dashboards,) = (
        manifest["data"] for name, manifest in manifests_by_name("ConfigMap").items() if name.startswith("dashboards")
    )
    assert dashboards.keys() == {f"{name}.json" for name in DASHBOARDS}


def test_manifests_define_same_cluster_as_compose_file():
    def summarize_service(service: dict) -> tuple:
        return service["image"], service["command"], int(service["mem_limit"]), service.get("environment", {})

    def summarize_container(container: dict) -> tuple:
        memory = container["resources"]["limits"]["memory"]
        variables = {item["name"]: item["value"] for item in container.get("env", ())}
        return (
            container["image"],
            container.get("args"),
            int(memory[:-2]) << {"Mi": 20, "Gi": 30}[memory[-2:]],
            variables,
        )

    containers = {
        host if number == 0 else container["name"]: (labels, container)
        for host, labels, spec in pods()
        for number, container in enumerate(spec["containers"])
    }
    compose_services = {
        name: summarize_service(item) for name, item in compose_config()["services"].items() if name != "keys"
    }
    assert {name: summarize_container(container) for name, (_, container) in containers.items()} == compose_services
    for name in containers.keys() - {"login"}:
        selector = manifests_by_name("Service")[name]["spec"]["selector"].items()
        assert {other for other, (labels, _) in containers.items() if selector <= labels.items()} - {"login"} == {name}


def to_compose_service(host: str, spec: dict) -> dict:
    """Convert a pod's first container into a service for `tests.support.deploy.fake_docker`."""
    container, pod_security = spec["containers"][0], spec.get("securityContext", {})
    security = pod_security | container["securityContext"]
    return {
        "image": container["image"],
        "command": container.get("args"),
        "environment": {item["name"]: item["value"] for item in container.get("env", ())},
        "user": f"{security['runAsUser']}:{security['runAsGroup']}" if "runAsUser" in security else None,
        "init": spec.get("shareProcessNamespace"),
        "read_only": security.get("readOnlyRootFilesystem"),
        "cap_drop": security.get("capabilities", {}).get("drop", ()),
        "security_opt": [] if security["allowPrivilegeEscalation"] else ["no-new-privileges:true"],
        "networks": {"pods": None},
        "healthcheck": {"test": ["CMD", *container["readinessProbe"]["exec"]["command"]]},
        "volumes": [
            {
                "type": "bind",
                "source": f"/mnt/{'home' if item['name'] == 'home' else host + '/' + item['name']}",
                "target": item["mountPath"],
                "read_only": item.get("readOnly"),
            }
            for item in container["volumeMounts"]
        ],
    }


def create_volumes(machine: DockerHost, host: str, spec: dict) -> None:
    """Create a pod's volumes with the owners and modes that a kubelet would set."""
    group, declared = spec.get("securityContext", {}).get("fsGroup"), {item["name"]: item for item in spec["volumes"]}
    for name in (item["name"] for item in spec["containers"][0]["volumeMounts"] if item["name"] != "home"):
        volume, directory = declared.get(name, {}), f"/mnt/{host}/{name}"
        machine.check_shell(f"install -d -m {777 if 'emptyDir' in volume else 755} {directory}")
        for file, text in (
            manifests_by_name("ConfigMap")[volume["configMap"]["name"]]["data"].items() if "configMap" in volume else ()
        ):
            machine.write(f"{directory}/{file}", text)
        if secret := volume.get("secret"):
            machine.check_shell(
                f"install -m {secret['defaultMode']:o} "
                f"{HOME}/volumes/keys/{SECRETS[secret['secretName']]}/* {directory}"
            )
        if group is not None:
            machine.check_shell(f"chgrp -R {group} {directory} && chmod -R g+r {directory} && chmod g+ws {directory}")


def test_containers_start_in_any_order_and_run_job_after_node_replacement():
    specs = {host: spec for host, _, spec in pods() if "exec" in spec["containers"][0]["readinessProbe"]}
    services = {host: to_compose_service(host, spec) for host, spec in specs.items()}
    shared = {"type": "bind", "source": str(images.DEPLOY / "shared"), "target": "/etc/slurm", "read_only": True}
    keys = {"type": "volume", "source": "keys", "target": "/keys"}
    services["keys"] = {"image": "flurm:local", "user": "root", "command": ["keys"], "volumes": [shared, keys]}
    with DockerHost({"services": services, "networks": {"pods": {}}}) as machine:
        machine.check_shell("docker compose run keys && mkdir /mnt/home")
        for host, spec in specs.items():
            create_volumes(machine, host, spec)
        machine.check_shell(f"docker compose up {' '.join(specs.keys() - {'dbd-2'})} && docker compose up dbd-2")
        hooks = {
            name: " ".join(item["exec"]["command"])
            for name, item in specs["node-1"]["containers"][0]["lifecycle"].items()
        }
        machine.exec_in("node-1", hooks["preStop"])
        machine.check_shell("docker compose up --force-recreate node-1")
        machine.exec_in("node-1", hooks["postStart"])
        assert sorted(machine.exec_in("login", "timeout 250 srun -N2 hostname", "user").split()) == ["node-1", "node-2"]
        wait_until(
            lambda: machine.exec_in("login", "sacct -S now-1day -nXPo state || true", "user") == "COMPLETED\n", 300
        )
        assert machine.exec_in("login", "find /keys /run/flurm -type f -readable", "user") == ""
