# Pods can reach only each other and DNS, and accept no outside traffic. Only flurmdbd can reach the database.
# These policies do not affect `kubectl port-forward` and `kubectl exec`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: cluster }
spec:
  podSelector: { matchExpressions: [{ key: app, operator: NotIn, values: [database] }] }
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{ podSelector: {} }]
  egress:
    - to: [{ podSelector: {} }]
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: database }
spec:
  podSelector: { matchLabels: { app: database } }
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{ podSelector: { matchLabels: { app: dbd } } }]
---
# Controllers publish join tokens through the Kubernetes API. Add its port here if your API server uses another one.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: api-server }
spec:
  podSelector: { matchLabels: { app: ctl } }
  policyTypes: [Egress]
  egress:
    - ports: [{ port: 443 }, { port: 6443 }, { port: 8443 }]
