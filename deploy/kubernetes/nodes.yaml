# Compute nodes and the login host. Nodes run as root to start each job as its owner. To add a node, declare it with
# `flurm config`, add a Service with its name, and raise the replica count. The Services are headless because job tasks
# can use any port.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: node }
spec:
  replicas: 2
  serviceName: node
  ordinals: { start: 1 }
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: node } }
  template:
    metadata: { labels: { app: node } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true # lets the pause container reap orphaned processes
      terminationGracePeriodSeconds: 86400 # matches the partition's MaxTime, so that running jobs can finish
      containers:
        - name: node
          image: flurm
          args: [node]
          env: [{ name: FLURM_CONF, value: /var/lib/flurm/etc/flurm.toml }]
          securityContext: { runAsUser: 0, runAsGroup: 0, allowPrivilegeEscalation: false }
          # At a memory limit, Kubernetes kills all processes of the container. flurmd limits each job instead.
          resources: { requests: { cpu: 2, memory: 2Gi } }
          readinessProbe: { exec: { command: [flurm-health, node] }, timeoutSeconds: 10 }
          lifecycle:
            preStop: { exec: { command: [flurm-node, leave] } }
          volumeMounts:
            - { name: shared, mountPath: /shared, readOnly: true }
            - { name: join, mountPath: /join, readOnly: true }
            - { name: home, mountPath: /home }
            - { name: shm, mountPath: /dev/shm }
      volumes:
        - { name: shm, emptyDir: { medium: Memory, sizeLimit: 1Gi } } # MPI and PyTorch need more than 64 MiB
        - { name: shared, configMap: { name: shared } }
        - { name: join, secret: { secretName: host-tokens, defaultMode: 0400 } }
        - { name: home, persistentVolumeClaim: { claimName: home } }
---
apiVersion: v1
kind: Service
metadata: { name: node-1 }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: node-1 }
  ports: [{ name: slurmd, port: 6818 }]
---
apiVersion: v1
kind: Service
metadata: { name: node-2 }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: node-2 }
  ports: [{ name: slurmd, port: 6818 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: login }
spec:
  selector: { matchLabels: { app: login } }
  template:
    metadata: { labels: { app: login } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true
      containers:
        - name: login
          image: flurm
          args: [login]
          env: [{ name: FLURM_CONF, value: /var/lib/flurm/etc/flurm.toml }]
          securityContext: { runAsUser: 0, runAsGroup: 0, allowPrivilegeEscalation: false }
          resources: { requests: { cpu: 100m, memory: 128Mi }, limits: { memory: 1Gi } }
          readinessProbe: { exec: { command: [flurm-health, login] }, timeoutSeconds: 10 }
          volumeMounts:
            - { name: shared, mountPath: /shared, readOnly: true }
            - { name: join, mountPath: /join, readOnly: true }
            - { name: home, mountPath: /home }
            - { name: munge, mountPath: /run/munge }
        # An unmodified third-party Slurm exporter. It uses the login host's MUNGE socket and cannot read the key.
        - name: slurm-exporter
          image: sckyzo/slurm-exporter:1.8.4
          env: [{ name: SLURM_CONF, value: /run/munge/slurm.conf }]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 50m, memory: 64Mi }, limits: { memory: 256Mi } }
          readinessProbe: { tcpSocket: { port: 9341 } }
          volumeMounts:
            - { name: munge, mountPath: /run/munge, readOnly: true }
      volumes:
        - { name: shared, configMap: { name: shared } }
        - { name: join, secret: { secretName: host-tokens, defaultMode: 0400 } }
        - { name: home, persistentVolumeClaim: { claimName: home } }
        - { name: munge, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
---
apiVersion: v1
kind: Service
metadata: { name: slurm-exporter }
spec:
  selector: { app: login }
  ports: [{ name: http, port: 9341 }]
---
# This claim needs a storage class that supports ReadWriteMany, such as NFS.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: home }
spec: { accessModes: [ReadWriteMany], resources: { requests: { storage: 10Gi } } }
