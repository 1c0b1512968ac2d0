# Deploys the same cluster as compose/compose.yaml on Kubernetes 1.31 or newer:
#     kubectl apply -k deploy
# Create the database's Secret first, as described in docs/administration/deployment.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: flurm

# Set this to the image that you built from container/Dockerfile and pushed to your registry.
images:
  - { name: flurm, newName: flurm, newTag: local }

resources:
  - kubernetes/controllers.yaml
  - kubernetes/tokens.yaml
  - kubernetes/accounting.yaml
  - kubernetes/nodes.yaml
  - kubernetes/monitoring.yaml
  - kubernetes/network.yaml

configMapGenerator:
  # This ConfigMap has a fixed name, so editing it restarts no pods. Change a running cluster with `flurm config`.
  - name: shared
    files: [shared/cluster.toml, shared/nodes.toml, shared/slurmdbd.conf]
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
