{{- /* Older clusters lack the admission policy that confines the sites' rights. */}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: godwit }
provisioner: godwit.io/volumes
reclaimPolicy: Delete
volumeBindingMode: Immediate
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: godwit-storage }
rules:
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: godwit-storage }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: godwit-storage }
subjects: [{ kind: ServiceAccount, name: godwit-site, namespace: {{ quote .Release.Namespace }} }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: godwit-storage }
spec:
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [persistentvolumes] }]
  matchConditions:
    - { name: site, expression: "request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:godwit-site'" }
  variables:
    # The source of a volume cannot change.
    - { name: spec, expression: "request.operation == 'CREATE' ? object.spec : oldObject.spec" }
  validations:
    - expression: has(variables.spec.csi) && variables.spec.csi.driver == 'volumes.godwit.io'
      reason: Forbidden
      message: a site may only write Godwit's own PersistentVolumes
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: godwit-storage }
spec: { policyName: godwit-storage, validationActions: [Deny] }
{{- end }}
