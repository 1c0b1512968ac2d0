# These targets match the Compose and Kubernetes deployments. For other clusters, list your controllers and set
# `http_host` on each. Keep the job name `flurm`, because the alert rules and dashboards depend on it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: flurm
    metrics_path: /metrics
    # With PrivateData, hidden partitions or AllowGroups, Prometheus needs an operator's token to see all jobs and
    # nodes. See docs/administration/monitoring.md.
    # authorization: { credentials_file: /etc/prometheus/flurm.token }
    static_configs:
      - targets: ["ctl-1:9090", "ctl-2:9090", "ctl-3:9090"]

  # Discover one node exporter per machine through DNS.
  - job_name: node
    dns_sd_configs:
      - { names: [node-exporter], type: A, port: 9100 }

  - job_name: slurm
    static_configs:
      - targets: ["slurm-exporter:9341"]

# Alerts appear in the Prometheus web UI. To receive notifications, configure an Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["alertmanager:9093"]
