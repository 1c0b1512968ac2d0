# Two flurmdbd replicas and their database. To use an existing database, configure it in shared/slurmdbd.conf and
# remove the database from this file.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: dbd }
spec:
  replicas: 2
  serviceName: dbd
  ordinals: { start: 1 }
  podManagementPolicy: OrderedReady # the first replica creates the database tables
  selector: { matchLabels: { app: dbd } }
  template:
    metadata: { labels: { app: dbd } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        { runAsNonRoot: true, runAsUser: 64030, runAsGroup: 64030, fsGroup: 64030, fsGroupChangePolicy: OnRootMismatch }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: dbd } }
      containers:
        - name: accounting
          image: flurm
          args: [accounting]
          env: [{ name: FLURM_CONF, value: /var/lib/flurm/etc/flurm.toml }]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 512Mi } }
          readinessProbe: { exec: { command: [flurm-health, accounting] }, timeoutSeconds: 10 }
          volumeMounts:
            - { name: shared, mountPath: /shared, readOnly: true }
            - { name: join, mountPath: /join, readOnly: true }
            - { name: database-key, mountPath: /keys/database, readOnly: true }
            - { name: run, mountPath: /run/flurm }
            - { name: tmp, mountPath: /tmp }
            - { name: state, mountPath: /var/lib/flurm-dbd }
      volumes:
        - { name: shared, configMap: { name: shared } }
        - { name: join, secret: { secretName: host-tokens, defaultMode: 0400 } }
        - { name: database-key, secret: { secretName: database-key, defaultMode: 0400 } }
        - { name: run, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
        - { name: tmp, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
  volumeClaimTemplates:
    - metadata: { name: state }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: dbd }
spec: { maxUnavailable: 1, selector: { matchLabels: { app: dbd } } }
---
apiVersion: v1
kind: Service
metadata: { name: dbd-1 }
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: dbd-1 }
  ports: [{ name: slurmdbd, port: 6819 }]
---
apiVersion: v1
kind: Service
metadata: { name: dbd-2 }
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: dbd-2 }
  ports: [{ name: slurmdbd, port: 6819 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: database }
spec:
  replicas: 1
  serviceName: database
  selector: { matchLabels: { app: database } }
  template:
    metadata: { labels: { app: database } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      containers:
        - name: database
          image: mariadb:11.8
          env:
            - { name: MARIADB_DATABASE, value: flurm }
            - { name: MARIADB_USER, value: flurm }
            - { name: MARIADB_PASSWORD_FILE, value: /keys/database/password }
            - { name: MARIADB_RANDOM_ROOT_PASSWORD, value: "yes" }
            - { name: MARIADB_ROOT_HOST, value: localhost }
          securityContext: { allowPrivilegeEscalation: false }
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 1Gi } }
          readinessProbe: { exec: { command: [healthcheck.sh, --connect, --innodb_initialized] }, timeoutSeconds: 10 }
          volumeMounts:
            - { name: database-key, mountPath: /keys/database, readOnly: true }
            - { name: tables, mountPath: /var/lib/mysql }
      volumes:
        - { name: database-key, secret: { secretName: database-key, defaultMode: 0400 } }
  volumeClaimTemplates:
    - metadata: { name: tables }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: database }
spec:
  selector: { app: database }
  ports: [{ name: mysql, port: 3306 }]
