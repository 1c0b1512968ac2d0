"""The Kubernetes manifests match the schemas, and their containers, run as processes, can run a job."""

import functools
import re
from collections.abc import Iterator

import kubernetes_validate
import yaml

from tests.support.deploy import images
from tests.support.deploy.dashboards import DASHBOARDS
from tests.support.deploy.docker_host import DockerHost, compose_config
from tests.support.deploy.kubernetes import KUBERNETES_MARKS, OLDEST_KUBERNETES
from tests.support.waiting import wait_until

pytestmark = KUBERNETES_MARKS

SYNC_SCRIPT = "/mnt/sync-secrets"
"""Does the work of the kubelet and of the `tokens` containers, which test_kubernetes_api_server.py runs."""
UPLOAD_TOKENS = "for each in /mnt/ctl-*/tokens/*; do cp -pru $each /mnt/secrets; done; rm -f /mnt/secrets/*/*.ctl-*\n"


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


def test_service_of_each_controller_has_all_its_ports():
    for name in ("ctl-1", "ctl-2", "ctl-3"):
        ports = manifests_by_name("Service")[name]["spec"]["ports"]
        assert [port["port"] for port in ports] == [6814, 6815, 6816, 6817, 9090]


def test_manifests_define_same_cluster_as_compose_file():
    def summarize_service(service: dict) -> tuple:
        return service["image"], service["command"], int(service["mem_limit"]), service.get("environment", {})

    def summarize_container(container: dict) -> tuple:
        memory = container["resources"]["requests" if container["name"] == "node" else "limits"]["memory"]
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
        if container["name"] != "tokens"
    }
    compose_services = {
        name: summarize_service(item) for name, item in compose_config()["services"].items() if name != "keys"
    }
    assert {name: summarize_container(container) for name, (_, container) in containers.items()} == compose_services
    for name in containers.keys() - {"login"}:
        selector = manifests_by_name("Service")[name]["spec"]["selector"].items()
        assert {other for other, (labels, _) in containers.items() if selector <= labels.items()} - {"login"} == {name}


def test_only_controllers_get_controller_tokens_or_api_credentials():
    for host, _, spec in pods():
        assert spec["automountServiceAccountToken"] is False
        for word in ("controller-tokens", "serviceAccountName", "serviceAccountToken"):
            assert (word in str(spec)) == host.startswith("ctl-"), (host, word)


def test_node_has_no_post_start_hook_or_memory_limit_and_has_its_own_shared_memory():
    spec = manifests_by_name("StatefulSet")["node"]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    assert (list(container["lifecycle"]), list(container["resources"])) == (["preStop"], ["requests"])
    assert {"name": "shm", "mountPath": "/dev/shm"} in container["volumeMounts"]
    assert {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}} in spec["volumes"]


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
    """Create a pod's volumes with the owners and modes that a kubelet would set, and add its Secrets to SYNC_SCRIPT."""
    group, declared = spec.get("securityContext", {}).get("fsGroup"), {item["name"]: item for item in spec["volumes"]}
    for name in (item["name"] for item in spec["containers"][0]["volumeMounts"] if item["name"] != "home"):
        volume, directory = declared.get(name, {}), f"/mnt/{host}/{name}"
        machine.check_shell(f"install -d -m {777 if 'emptyDir' in volume else 755} {directory}")
        for file, text in (
            manifests_by_name("ConfigMap")[volume["configMap"]["name"]]["data"].items() if "configMap" in volume else ()
        ):
            machine.write(f"{directory}/{file}", text)
        if secret := volume.get("secret"):
            options = f"-m {secret['defaultMode'] | (0o40 if group else 0):o} -g {group or 0}"
            line = f"install -C {options} /mnt/secrets/{secret['secretName']}/* {directory}\n"
            machine.write(SYNC_SCRIPT, machine.read(SYNC_SCRIPT) + line)
        if group is not None:
            machine.check_shell(f"chgrp -R {group} {directory} && chmod -R g+r {directory} && chmod g+ws {directory}")


def test_containers_start_in_any_order_and_nodes_are_replaced_and_added_with_later_tokens():
    specs = {host: spec for host, _, spec in pods() if "exec" in spec["containers"][0]["readinessProbe"]}
    specs["node-3"] = specs["node-2"]
    services = {host: to_compose_service(host, spec) for host, spec in specs.items()}
    with DockerHost({"services": services, "networks": {"pods": {}}}) as machine:
        machine.check_shell("mkdir -p /mnt/home /mnt/secrets/database-key")
        machine.check_shell("openssl rand -hex 16 > /mnt/secrets/database-key/password")
        machine.write(SYNC_SCRIPT, UPLOAD_TOKENS)
        for host, spec in specs.items():
            create_volumes(machine, host, spec)
        machine.try_shell(f"sh {SYNC_SCRIPT}")
        machine.spawn(["sh", "-c", f"while sleep 2; do sh {SYNC_SCRIPT}; done"], "/mnt/sync.log")
        machine.check_shell(
            f"docker compose up {' '.join(specs.keys() - {'dbd-2', 'node-3'})} && docker compose up dbd-2"
        )

        # An hour passes and ctl-1 fails: no token is valid any longer, and the token files are old.
        machine.check_shell("docker compose stop ctl-1")
        wait_until(machine.host_path("/mnt/ctl-2/tokens/host-tokens/login").exists, 300)
        wait_until(machine.host_path("/mnt/ctl-3/tokens/host-tokens/login").exists, 300)
        old = {machine.read(f"/mnt/ctl-{number}/tokens/host-tokens/node") for number in (1, 2, 3)}
        node_tokens = re.findall(r"(?<!\S)[0-9a-f]{16}\b", machine.exec_in("ctl-2", "flurm nodes token list"))
        assert len(node_tokens) >= len(old)
        machine.exec_in("ctl-2", " && ".join(f"flurm nodes token revoke {token}" for token in node_tokens))
        machine.check_shell("touch -d '1 hour ago' /mnt/ctl-*/tokens/*/*")
        wait_until(lambda: machine.try_shell("cat /mnt/node-3/join/node").stdout not in {"", *old}, 300)

        machine.exec_in("node-1", " ".join(specs["node-1"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]))
        machine.exec_in("ctl-2", "flurm config set nodes.node-3.cpus=2 nodes.node-3.memory=1536")
        machine.check_shell("docker compose up --force-recreate node-1 node-3 ctl-1")
        output = machine.exec_in("login", "cd && timeout 250 srun -N3 hostname > out && sort out", "user")
        assert output.split() == ["node-1", "node-2", "node-3"]
        wait_until(
            lambda: machine.exec_in("login", "sacct -S now-1day -nXPo state || true", "user") == "COMPLETED\n", 300
        )
        assert machine.exec_in("login", "find /keys /join /var/lib/flurm/*.key -type f -readable", "user") == ""
