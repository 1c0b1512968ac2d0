# If you already run Prometheus and Grafana, omit this file and import FLURM's alert rules and dashboards instead.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: prometheus }
spec:
  replicas: 1
  serviceName: prometheus
  selector: { matchLabels: { app: prometheus } }
  template:
    metadata: { labels: { app: prometheus } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        { runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch }
      containers:
        - name: prometheus
          image: prom/prometheus:v3.5.0
          args:
            - --config.file=/etc/prometheus/prometheus.yml
            - --storage.tsdb.path=/prometheus
            - --storage.tsdb.retention.size=2GB
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 1Gi } }
          readinessProbe: { httpGet: { path: /-/ready, port: 9090 } }
          volumeMounts:
            - { name: prometheus, mountPath: /etc/prometheus, readOnly: true }
            - { name: series, mountPath: /prometheus }
      volumes:
        - { name: prometheus, configMap: { name: prometheus } }
  volumeClaimTemplates:
    - metadata: { name: series }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 4Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: prometheus }
spec:
  selector: { app: prometheus }
  ports: [{ name: http, port: 9090 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: grafana }
spec:
  selector: { matchLabels: { app: grafana } }
  template:
    metadata: { labels: { app: grafana } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        { runAsNonRoot: true, runAsUser: 472, runAsGroup: 472, fsGroup: 472, fsGroupChangePolicy: OnRootMismatch }
      containers:
        - name: grafana
          image: grafana/grafana:12.1.1
          env: [{ name: GF_PATHS_CONFIG, value: /etc/flurm-grafana/grafana.ini }]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 50m, memory: 128Mi }, limits: { memory: 512Mi } }
          readinessProbe: { httpGet: { path: /api/health, port: 3000 } }
          volumeMounts:
            - { name: grafana, subPath: grafana.ini, mountPath: /etc/flurm-grafana/grafana.ini }
            - { name: grafana, subPath: datasource.yaml, mountPath: /etc/grafana/provisioning/datasources/flurm.yaml }
            - { name: grafana, subPath: provider.yaml, mountPath: /etc/grafana/provisioning/dashboards/flurm.yaml }
            - { name: dashboards, mountPath: /etc/flurm-grafana/dashboards }
            - { name: data, mountPath: /var/lib/grafana }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: grafana, configMap: { name: grafana } }
        - { name: dashboards, configMap: { name: dashboards } }
        - { name: data, emptyDir: { sizeLimit: 1Gi } }
        - { name: tmp, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
---
apiVersion: v1
kind: Service
metadata: { name: grafana }
spec:
  selector: { app: grafana }
  ports: [{ name: http, port: 3000 }]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: node-exporter }
spec:
  selector: { matchLabels: { app: node-exporter } }
  template:
    metadata: { labels: { app: node-exporter } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        { runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch }
      containers:
        - name: node-exporter
          image: prom/node-exporter:v1.9.1
          args: [--path.rootfs=/host]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 20m, memory: 32Mi }, limits: { memory: 128Mi } }
          readinessProbe: { httpGet: { path: /, port: 9100 } }
          volumeMounts:
            - { name: host, mountPath: /host, readOnly: true, mountPropagation: HostToContainer }
      volumes:
        - { name: host, hostPath: { path: / } }
---
apiVersion: v1
kind: Service
metadata: { name: node-exporter }
spec:
  clusterIP: None
  selector: { app: node-exporter }
  ports: [{ name: http, port: 9100 }]
