# The controllers keep valid join tokens in these Secrets. Only controller pods may mount controller-tokens.
apiVersion: v1
kind: Secret
metadata: { name: controller-tokens }
---
apiVersion: v1
kind: Secret
metadata: { name: host-tokens }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: ctl }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: publish-tokens }
rules:
  - { apiGroups: [""], resources: [secrets], resourceNames: [controller-tokens, host-tokens], verbs: [patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: publish-tokens }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: publish-tokens }
subjects: [{ kind: ServiceAccount, name: ctl }]
