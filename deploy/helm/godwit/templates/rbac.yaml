apiVersion: v1
kind: ServiceAccount
metadata: { name: godwit-site, namespace: {{ quote .Release.Namespace }} }
automountServiceAccountToken: false
---
# Sites run outside of Pods, so they get a token that does not expire. `godwit doctor --fix` finds it by the label.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: godwit-site
  namespace: {{ quote .Release.Namespace }}
  labels:
    godwit.io/cluster: {{ required "give the cluster a name: --set clusterName=NAME" .Values.clusterName | quote }}
  annotations: { kubernetes.io/service-account.name: godwit-site }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: godwit-site }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get, watch] }
  # Bids count the requests of the node's other Pods.
  - { apiGroups: [""], resources: [pods], verbs: [list] }
  - { apiGroups: [node.k8s.io], resources: [runtimeclasses], resourceNames: [godwit], verbs: [get] }
  # A container gets its address as variables.
  - { apiGroups: [""], resources: [services], resourceNames: [kubernetes], verbs: [get] }
  # In every namespace, so that an object in a closed one is told so.
  - { apiGroups: [godwit.io], resources: [mobilepods], verbs: [get, list, watch, patch] }
  - { apiGroups: [godwit.io], resources: [mobilepods/status], verbs: [patch] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: godwit-site }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: godwit-site }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote .Release.Namespace }} }]
{{- range .Values.namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: godwit-site, namespace: {{ quote . }} }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get, create, delete] }
  - { apiGroups: [godwit.io], resources: [mobilepods], verbs: [create, delete] }
  # A target checks that it has what a template names, and a home reads the values that travel with a Pod.
  - { apiGroups: [""], resources: [configmaps, secrets], verbs: [get] }
  - { apiGroups: [""], resources: [services], verbs: [list] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, create, patch, delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: godwit-site, namespace: {{ quote . }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: godwit-site }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote $.Release.Namespace }} }]
{{- end }}
