# The cluster of compose/compose.yaml on Kubernetes 1.31 or newer, from the same image and the same files:
#     kubectl apply -k deploy
# Its keys come first: see docs/deployment.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: flurm

# Where you have pushed the image of container/Dockerfile.
images:
  - { name: flurm, newName: flurm, newTag: local }

resources:
  - kubernetes/controllers.yaml
  - kubernetes/accounting.yaml
  - kubernetes/nodes.yaml
  - kubernetes/monitoring.yaml
  - kubernetes/network.yaml

configMapGenerator:
  # It keeps its name, so that a change replaces no pod: `scontrol reconfigure` has it read.
  - name: shared
    files: [shared/slurm.conf, shared/nodes.conf, shared/slurmdbd.conf, shared/flurm.toml]
    options: { disableNameSuffixHash: true }
  - name: prometheus
    files: [prometheus/prometheus.yml, prometheus/alerts.yml]
  - name: grafana
    files: [grafana/grafana.ini, grafana/datasource.yaml, grafana/provider.yaml]
  - name: dashboards
    files:
      - grafana/dashboards/cluster.json
      - grafana/dashboards/controllers.json
      - grafana/dashboards/machines.json
      - grafana/dashboards/slurm-exporter.json
