apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: godwit-site-access }
rules:
  # The virtual Node's endpoint authenticates and authorizes its callers as a kubelet does.
  - { apiGroups: [""], resources: [configmaps], resourceNames: [extension-apiserver-authentication], verbs: [get] }
  - { apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create] }
  # A site enforces a Pod's NetworkPolicies, or refuses the Pod.
  - { apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: godwit-site-access }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: godwit-site-access }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote .Release.Namespace }} }]
{{- if eq (toString .Values.acceptUnenforcedNetworkPolicies) "true" }}
{{- range .Values.namespaces }}
---
# k3s applies policies by a Pod's address, whatever its CNI. A default denial would reject the mesh's packets.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: godwit, namespace: {{ quote . }} }
spec:
  podSelector:
    matchExpressions: [{ key: godwit.io/container, operator: Exists }]
  policyTypes: [Ingress, Egress]
  ingress: [{}]
  egress: [{}]
{{- end }}
{{- end }}
