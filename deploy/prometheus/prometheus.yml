# The targets are those of the cluster in containers; elsewhere name your controllers, with `http_host` set on each.
# Keep the job's name `flurm`: rules and dashboards go by it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: flurm
    metrics_path: /metrics
    # With PrivateData, or partitions that are hidden or have AllowGroups: an operator's token (docs/deployment.md).
    # authorization: { credentials_file: /etc/prometheus/flurm.token }
    static_configs:
      - targets: ["ctl-1:9090", "ctl-2:9090", "ctl-3:9090"]

  # Every address that the name has: one for each machine.
  - job_name: node
    dns_sd_configs:
      - { names: [node-exporter], type: A, port: 9100 }

  - job_name: slurm
    static_configs:
      - targets: ["slurm-exporter:9341"]

# Alerts show on Prometheus' page. To be told of them:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["alertmanager:9093"]
