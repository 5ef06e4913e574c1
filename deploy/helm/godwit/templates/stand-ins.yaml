{{- /* Older clusters lack the admission policy that confines the sites' rights. */}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: { name: godwit-mobile }
# No node has this handler: a stand-in never runs.
handler: godwit-mobile
scheduling:
  nodeSelector: { godwit.io/virtual-node: "true" }
  tolerations:
    - { key: godwit.io/virtual-node, operator: Exists, effect: NoSchedule }
    # Admission drops each toleration that this one covers. Those are the ones with fewer seconds, which would get a stand-in
    # evicted. The lasting ones stay, for its workers.
    - { operator: Exists, effect: NoExecute, tolerationSeconds: 2147483647 }
---
# A kubelet or a DaemonSet would end these Pods at once, and their controller would create new ones without end.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: godwit-mobile }
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
  matchConditions:
    - { name: mobile, expression: "has(object.spec.runtimeClassName) && object.spec.runtimeClassName == 'godwit-mobile'" }
  validations:
    - expression: "!has(object.spec.nodeName) || object.spec.nodeName == 'godwit'"
      message: spec.nodeName cannot move (name the first node in the annotation godwit.io/node)
    - expression: "!has(object.metadata.ownerReferences) || object.metadata.ownerReferences.all(it, it.kind != 'DaemonSet')"
      message: the Pod of a DaemonSet cannot move (use a Deployment, or remove runtimeClassName)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: godwit-mobile }
spec: { policyName: godwit-mobile, validationActions: [Deny] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: godwit-keeper }
rules:
  - { apiGroups: [""], resources: [nodes], resourceNames: [godwit], verbs: [create, patch] }
  - { apiGroups: [""], resources: [nodes/status], resourceNames: [godwit], verbs: [patch] }
  - { apiGroups: [node.k8s.io], resources: [runtimeclasses], resourceNames: [godwit-mobile], verbs: [get] }
  # A deletion must complete in every namespace, also in one whose own deletion has removed its Roles. The policy below confines this.
  - { apiGroups: [""], resources: [pods], verbs: [get, watch, patch, delete] }
  - { apiGroups: [""], resources: [pods/status], verbs: [patch] }
  - { apiGroups: [godwit.io], resources: [mobilepods], verbs: [delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: godwit-keeper }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: godwit-keeper }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote .Release.Namespace }} }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: godwit-keeper }
spec:
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [pods, pods/status] }]
  matchConditions:
    - { name: site, expression: "request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:godwit-site'" }
  variables:
    - { name: isListed, expression: "authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()" }
    - { name: isVirtual, expression: "has(oldObject.spec.nodeName) && oldObject.spec.nodeName == 'godwit'" }
    - { name: isWorker, expression: "has(oldObject.spec.runtimeClassName) && oldObject.spec.runtimeClassName == 'godwit'" }
  validations:
    - expression: >-
        (variables.isVirtual && has(oldObject.metadata.deletionTimestamp)) ||
        (variables.isWorker && request.operation == 'DELETE') || variables.isListed
      reason: Forbidden
      message: outside the chart's namespaces, a site may only complete deletions
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: godwit-keeper }
spec: { policyName: godwit-keeper, validationActions: [Deny] }
{{- range append (.Values.namespaces | default list) "kube-node-lease" | uniq }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: godwit-keeper, namespace: {{ quote . }} }
rules:
  {{- if eq . "kube-node-lease" }}
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [godwit], verbs: [create, patch] }
  {{- else }}
  - { apiGroups: [""], resources: [pods/binding], verbs: [create] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: godwit-keeper, namespace: {{ quote . }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: godwit-keeper }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote $.Release.Namespace }} }]
{{- end }}
{{- end }}
