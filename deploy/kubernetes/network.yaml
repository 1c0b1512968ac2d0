# As the internal networks of compose.yaml: pods reach each other and a name server, nothing else reaches them, and the
# database is for accounting alone. `kubectl port-forward` and `kubectl exec` go past this.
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
