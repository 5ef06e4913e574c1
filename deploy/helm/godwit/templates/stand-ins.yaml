apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: { name: godwit-mobile }
# No node has this handler: a stand-in never runs.
handler: godwit-mobile
scheduling:
  nodeSelector: { godwit.io/virtual-node: "true" }
  tolerations:
    - { key: godwit.io/virtual-node, operator: Exists, effect: NoSchedule }
    # Admission drops each toleration that this one covers, so none with `tolerationSeconds` is left to get a stand-in evicted.
    - { operator: Exists, effect: NoExecute }
{{- $hasPolicies := .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: godwit-keeper }
rules:
  - { apiGroups: [""], resources: [nodes], resourceNames: [godwit], verbs: [create, patch] }
  - { apiGroups: [""], resources: [nodes/status], resourceNames: [godwit], verbs: [patch] }
  - { apiGroups: [node.k8s.io], resources: [runtimeclasses], resourceNames: [godwit-mobile], verbs: [get] }
  - { apiGroups: [""], resources: [pods], verbs: [watch] }
  {{- if $hasPolicies }}
  # No kubelet completes a deletion on the virtual Node, whatever the namespace. The policy below confines this right.
  - { apiGroups: [""], resources: [pods], verbs: [delete] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: godwit-keeper }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: godwit-keeper }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote .Release.Namespace }} }]
{{- if $hasPolicies }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: godwit-keeper }
spec:
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }]
  matchConditions:
    - { name: site, expression: "request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:godwit-site'" }
  validations:
    - expression: >-
        authorizer.requestResource.check('create').allowed() ||
        (has(oldObject.spec.nodeName) && oldObject.spec.nodeName == 'godwit' && has(oldObject.metadata.deletionTimestamp))
      message: outside the chart's namespaces, a site may only complete deletions on the virtual Node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: godwit-keeper }
spec: { policyName: godwit-keeper, validationActions: [Deny] }
{{- end }}
{{- range append (.Values.namespaces | default list) "kube-node-lease" | uniq }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: godwit-keeper, namespace: {{ quote . }} }
rules:
  {{- if eq . "kube-node-lease" }}
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [godwit], verbs: [create, patch] }
  {{- else }}
  - { apiGroups: [""], resources: [pods, pods/status], verbs: [patch] }
  - { apiGroups: [""], resources: [pods/binding], verbs: [create] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: godwit-keeper, namespace: {{ quote . }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: godwit-keeper }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote $.Release.Namespace }} }]
{{- end }}
