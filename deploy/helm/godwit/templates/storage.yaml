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
