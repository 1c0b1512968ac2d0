apiVersion: 1
providers:
  - name: FLURM
    folder: FLURM
    type: file
    options:
      path: /etc/flurm-grafana/dashboards
