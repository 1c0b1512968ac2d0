# Three controllers, each with its own Service. While a pod is being replaced, its Service refuses connections, so
# Slurm's commands immediately try the next controller. The `ctl` Service exposes the web UI and the gateway.
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ctl }
spec:
  replicas: 3
  serviceName: ctl
  ordinals: { start: 1 }
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: ctl } }
  template:
    metadata: { labels: { app: ctl } }
    spec:
      serviceAccountName: ctl
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        { runAsNonRoot: true, runAsUser: 64030, runAsGroup: 64030, fsGroup: 64030, fsGroupChangePolicy: OnRootMismatch }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: ctl } }
      containers:
        - name: controller
          image: flurm
          args: [controller]
          env: [{ name: FLURM_CONF, value: /var/lib/flurm/etc/flurm.toml }]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 250m, memory: 512Mi }, limits: { memory: 1Gi } }
          startupProbe: { httpGet: { path: /health/live, port: 9090 }, timeoutSeconds: 10, failureThreshold: 60 }
          livenessProbe: { httpGet: { path: /health/live, port: 9090 }, timeoutSeconds: 10, failureThreshold: 12 }
          readinessProbe: { exec: { command: [flurm-health, controller] }, timeoutSeconds: 10 }
          volumeMounts:
            - { name: shared, mountPath: /shared, readOnly: true }
            - { name: join, mountPath: /join, readOnly: true }
            - { name: tokens, mountPath: /tokens }
            - { name: tmp, mountPath: /tmp }
            - { name: state, mountPath: /var/lib/flurm }
        # Copies the controller's join tokens into the Secrets. No other container has credentials for the API server.
        - name: tokens
          image: flurm
          args: [flurm-tokens, upload]
          securityContext: { readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          resources: { requests: { cpu: 10m, memory: 16Mi }, limits: { memory: 64Mi } }
          volumeMounts:
            - { name: tokens, mountPath: /tokens, readOnly: true }
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
      volumes:
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
              - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
        - { name: shared, configMap: { name: shared } }
        - { name: join, secret: { secretName: controller-tokens, defaultMode: 0400 } }
        - { name: tokens, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
        - { name: tmp, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
  volumeClaimTemplates:
    - metadata: { name: state }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: ctl }
spec: { maxUnavailable: 1, selector: { matchLabels: { app: ctl } } }
---
apiVersion: v1
kind: Service
metadata: { name: ctl }
spec:
  selector: { app: ctl }
  ports: [{ name: gateway, port: 6814 }, { name: http, port: 9090 }]
---
apiVersion: v1
kind: Service
metadata: { name: ctl-1 }
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: ctl-1 }
  ports:
    - { name: gateway, port: 6814 }
    - { name: join, port: 6815 }
    - { name: raft, port: 6816 }
    - { name: slurm, port: 6817 }
    - { name: http, port: 9090 }
---
apiVersion: v1
kind: Service
metadata: { name: ctl-2 }
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: ctl-2 }
  ports:
    - { name: gateway, port: 6814 }
    - { name: join, port: 6815 }
    - { name: raft, port: 6816 }
    - { name: slurm, port: 6817 }
    - { name: http, port: 9090 }
---
apiVersion: v1
kind: Service
metadata: { name: ctl-3 }
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: ctl-3 }
  ports:
    - { name: gateway, port: 6814 }
    - { name: join, port: 6815 }
    - { name: raft, port: 6816 }
    - { name: slurm, port: 6817 }
    - { name: http, port: 9090 }
